// Updates the overview and shows watches. All other pages work without this script.
// It never makes markup from text: the content security policy forbids that.
"use strict";

const REFRESH_INTERVAL_MS = 2000;
const ACTIVITY_INTERVAL_MS = 15000;
const DOUBLE_CLICK_MS = 1000;
const MAX_WATCH_ROWS = 200;

const byId = (id) => document.getElementById(id);

// Resolves to the element with the same ID on another page, or to null. After the console has
// stopped, another program can answer at its address, but that program does not know the proof.
function loadPart(url, { id, dataset }) {
  return new Promise((resolve) => {
    const request = new XMLHttpRequest();
    request.open("GET", url);
    request.responseType = "document";
    request.timeout = 60000;
    request.onloadend = () => {
      const part = request.response?.getElementById(id);
      resolve(part?.getAttribute("data-proof") === dataset.proof ? part : null);
    };
    request.send();
  });
}

function element(name, className, ...children) {
  const made = document.createElement(name);
  made.className = className;
  made.append(...children);
  return made;
}

// Replaces only what has changed, so that a screen reader keeps its place.
function update(old, fresh) {
  if (old.isEqualNode(fresh)) {
    return;
  }
  const hasSameShape =
    old.hasChildNodes() &&
    old.childNodes.length === fresh.childNodes.length &&
    old.cloneNode(false).isEqualNode(fresh.cloneNode(false));
  if (!hasSameShape) {
    old.replaceWith(fresh);
    return;
  }
  const children = [...fresh.childNodes];
  [...old.childNodes].forEach((child, index) => update(child, children[index]));
}

async function refresh(live) {
  if (byId("refresh").checked && !document.hidden) {
    const before = byId("verdict").textContent;
    const fresh = await loadPart(live.dataset.refresh, live);
    if (fresh) {
      update(byId(live.id), fresh);
    } else {
      // Old numbers must not look like a healthy cluster.
      byId("verdict").textContent = "The console does not answer. These numbers are old.";
      byId("verdict").parentElement.className = "verdict bad";
      Object.assign(byId("refresh"), { checked: false, disabled: true });
    }
    if (byId("verdict").textContent !== before) {
      byId("announcer").textContent = byId("verdict").textContent;
    }
  }
  if (!byId("refresh").disabled) {
    setTimeout(refresh, REFRESH_INTERVAL_MS, live);
  }
}

// A search of the audit log is expensive, so it is repeated less often.
async function refreshActivity(url, isFirst) {
  if (isFirst || (byId("refresh").checked && !document.hidden)) {
    const fresh = await loadPart(url, byId("activity"));
    if (fresh) {
      update(byId("activity"), fresh);
    }
  }
  setTimeout(refreshActivity, ACTIVITY_INTERVAL_MS, url, false);
}

function watchRow({ revision, change, key, link, value }) {
  const name = element(link ? "a" : "span", "key", key);
  if (link) {
    name.href = link;
  }
  return element(
    "tr",
    "",
    element("td", "number", revision),
    element("td", "", element("span", change === "put" ? "tag" : "tag bad", change)),
    element("td", "", name),
    element("td", "key muted", value),
  );
}

function watch(section) {
  const rows = section.querySelector("tbody");
  const state = byId("watch-state");
  const source = new EventSource(section.dataset.source);
  let total = 0;
  // The newest changes that are not shown yet, oldest first.
  let waiting = [];
  const show = () => {
    if (!byId("watch-pause").checked) {
      rows.prepend(...waiting.map(watchRow).reverse());
      waiting = [];
    }
    [...rows.children].slice(MAX_WATCH_ROWS).forEach((row) => row.remove());
    byId("watch-count").textContent =
      `Changes: ${total.toLocaleString("en")}. Shown: ${rows.children.length}.`;
  };
  byId("watch-pause").addEventListener("change", show);
  // A new connection would hide that changes were missed, so the user reloads.
  const end = (reason) => {
    source.close();
    state.textContent = reason;
    state.className = "problem";
  };
  state.textContent = "Connecting.";
  source.onerror = () => end("The watch has ended: the console does not answer.");
  source.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    if (message.end) {
      end(message.end);
    } else if (message.state) {
      state.textContent = message.state;
      state.className = message.is_interrupted ? "problem" : "";
    } else if (message.count > 0) {
      total += message.count;
      waiting = [...waiting, ...message.rows].slice(-MAX_WATCH_ROWS);
      show();
    }
  };
  addEventListener("pagehide", () => end("The watch has ended. Reload the page."));
}

// As on many sites, "/" goes to the search field.
addEventListener("keydown", (event) => {
  const field = document.querySelector("[role=search] input");
  const isTyping = event.target.matches?.("input, textarea, select");
  if (event.key === "/" && field && !isTyping && !event.ctrlKey && !event.metaKey) {
    event.preventDefault();
    field.focus();
    field.setSelectionRange(field.value.length, field.value.length);
  }
});

// The second submission of a double click would fail, and hide that the first has succeeded.
let submitted = {};
addEventListener("submit", (event) => {
  const { target: form, timeStamp } = event;
  if (form.method === "post" && form === submitted.form && timeStamp < submitted.until) {
    event.preventDefault();
  } else {
    submitted = { form, until: timeStamp + DOUBLE_CLICK_MS };
  }
});

if (byId("live")) {
  setTimeout(refresh, REFRESH_INTERVAL_MS / 2, byId("live"));
  refreshActivity(byId("activity").dataset.load, true);
}
if (byId("watch")) {
  watch(byId("watch"));
}
