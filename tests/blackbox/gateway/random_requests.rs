//! Generates random requests in random spellings, some of them invalid.

use base64::{
    Engine,
    engine::general_purpose::{STANDARD, STANDARD_NO_PAD, URL_SAFE, URL_SAFE_NO_PAD},
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

/// No key of an election is among them. If a campaign cannot replace the value of its key, etcd
/// deletes the key and Holdfast does not.
const KEYS: [&[u8]; 7] = [b"a", b"ab", b"b", b"c", b"\xfb\xff", b"\0", b"l1"];
const ENDS: [&[u8]; 5] = [b"\0", b"b", b"c", b"z", b"a"];
const VALUES: [&[u8]; 5] = [b"", b"1", b"22", b"\xff\xfe\xfd\x3e", b"a longer value"];
/// Values that have the wrong type for most fields. None of them is the number of an enum value.
const ODD_VALUES: [&str; 12] = [
    r#""x""#,
    r#""""#,
    r#""1""#,
    r#"" 1""#,
    r#""YQ=""#,
    "1.5",
    "1e30",
    "true",
    "null",
    "[null]",
    "[]",
    r#""false""#,
];
/// A lease id that a double cannot hold exactly.
const LARGE_ID: i64 = (1 << 53) + 1;

/// The name of a field, and its value as JSON text.
type Field = (&'static str, String);
/// The path below `/v3/`, and the body.
pub(crate) type Request = (&'static str, String);

/// The source of requests for `differential.rs`. Most methods return a piece of JSON text.
pub(crate) struct Generator {
    random: StdRng,
    /// Whether the other server is etcd 3.7 or later. 3.4 has another JSON decoder.
    is_recent: bool,
    /// The revision of the stores, around which revisions are chosen.
    pub(crate) revision: i64,
    /// Whether a range may end before its start. Holdfast permits every user to read such a range.
    pub(crate) has_empty_ranges: bool,
}

impl Generator {
    pub(crate) fn new(seed: u64, is_recent: bool) -> Self {
        let random = StdRng::seed_from_u64(seed);
        Self {
            random,
            is_recent,
            revision: 1,
            has_empty_ranges: true,
        }
    }

    pub(crate) fn below(&mut self, limit: usize) -> usize {
        self.random.random_range(0..limit)
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    /// One of the choices, in a random variant of base64. An old etcd gets only the standard one.
    fn bytes(&mut self, choices: &[&[u8]]) -> String {
        let bytes = self.pick(choices);
        let text = match if self.is_recent { self.below(8) } else { 7 } {
            0 => STANDARD_NO_PAD.encode(bytes),
            1 => URL_SAFE.encode(bytes),
            2 => URL_SAFE_NO_PAD.encode(bytes),
            3 => STANDARD
                .encode(bytes)
                .replace('/', "\\/")
                .replace('=', "\\u003d"),
            _ => STANDARD.encode(bytes),
        };
        format!("\"{text}\"")
    }

    /// The value in a random notation, with or without quotes.
    fn integer(&mut self, value: i64) -> String {
        let text = match if self.is_recent { self.below(8) } else { 7 } {
            0 => format!("{value}.0"),
            1 => format!("{value}e0"),
            2 if value != 0 => format!("{value}00E-2"),
            _ => value.to_string(),
        };
        if self.one_in(2) {
            format!("\"{text}\"")
        } else {
            text
        }
    }

    /// A number from 0 to `max`.
    fn small(&mut self, max: usize) -> String {
        let value = self.below(max + 1);
        self.integer(value as i64)
    }

    /// One of the latest revisions, or the next one, which does not exist yet.
    fn some_revision(&mut self) -> String {
        let value = self.revision + 1 - self.below(12) as i64;
        self.integer(value.max(0))
    }

    fn lease(&mut self) -> String {
        let id = self.pick(&[1, 2, 3, LARGE_ID]);
        self.integer(id)
    }

    /// An enum value, by name or by number.
    fn variant(&mut self, names: &[&str], number: usize) -> String {
        match self.one_in(2) {
            true => format!("\"{}\"", names[number]),
            false => number.to_string(),
        }
    }

    fn any_variant(&mut self, names: &[&str]) -> String {
        let number = self.below(names.len());
        self.variant(names, number)
    }

    /// Adds each of these boolean fields with a probability of one in `count`.
    fn flags(&mut self, fields: &mut Vec<Field>, names: &[&'static str], count: usize) {
        for name in names {
            if self.one_in(count) {
                fields.push((name, (!self.one_in(5)).to_string()));
            }
        }
    }

    /// A valid object with these fields. Order, spelling and spaces vary, and it may have an
    /// unknown field.
    fn exact(&mut self, mut fields: Vec<Field>) -> String {
        if self.one_in(10) {
            let unknown = self.pick(&["1", "null", r#"{"limit":["}",{}]}"#, r#""\u00e9\"""#]);
            fields.push(("unknown", unknown.to_owned()));
        }
        fields.shuffle(&mut self.random);
        let mut members = Vec::new();
        for (name, value) in fields {
            let name = if self.one_in(3) {
                lower_camel(name)
            } else {
                name.to_owned()
            };
            let space = self.pick(&["", "", "", " ", "\r\n\t"]);
            members.push(format!("{space}\"{name}\"{space}:{space}{value}"));
        }
        format!("{{{}}}", members.join(","))
    }

    /// Like [`Self::exact`], but sometimes a field is repeated, missing or of the wrong type.
    fn object(&mut self, mut fields: Vec<Field>) -> String {
        if self.is_recent && !fields.is_empty() && self.one_in(12) {
            let index = self.below(fields.len());
            match self.below(6) {
                0 => fields.push(fields[index].clone()),
                1 => drop(fields.remove(index)),
                _ => fields[index].1 = self.pick(&ODD_VALUES).to_owned(),
            }
        }
        self.exact(fields)
    }

    /// A key, sometimes with a range end.
    fn interval(&mut self) -> Vec<Field> {
        let (key, end) = (self.pick(&KEYS), self.pick(&ENDS));
        let mut fields = vec![("key", self.bytes(&[key]))];
        if self.one_in(2) && (self.has_empty_ranges || key < end || end == b"\0") {
            fields.push(("range_end", self.bytes(&[end])));
        }
        fields
    }

    fn range(&mut self) -> String {
        let mut fields = self.interval();
        self.flags(&mut fields, &["serializable", "count_only"], 6);
        // Before 3.7, etcd returns the leases of such keys.
        if self.is_recent {
            self.flags(&mut fields, &["keys_only"], 5);
        }
        if self.one_in(3) {
            fields.push(("limit", self.small(3)));
        }
        if self.one_in(3) {
            fields.push((
                "sort_order",
                self.any_variant(&["NONE", "ASCEND", "DESCEND"]),
            ));
            let targets = ["KEY", "VERSION", "CREATE", "MOD", "VALUE"];
            fields.push(("sort_target", self.any_variant(&targets)));
        }
        let bounds = [
            "revision",
            "min_mod_revision",
            "max_mod_revision",
            "min_create_revision",
        ];
        if self.one_in(3) {
            fields.push((self.pick(&bounds), self.some_revision()));
        }
        self.object(fields)
    }

    /// `is_alone` is false for a put within a transaction.
    fn put(&mut self, is_alone: bool) -> String {
        let mut fields = vec![("key", self.bytes(&KEYS)), ("value", self.bytes(&VALUES))];
        if self.one_in(4) {
            // Avoid the leases 1 and 2, with which the ordinary user takes part in elections.
            let id = self.pick(&[3, LARGE_ID]);
            fields.push(("lease", self.integer(id)));
        }
        self.flags(&mut fields, &["prev_kv"], 2);
        // In a transaction, these can crash etcd.
        if is_alone {
            self.flags(&mut fields, &["ignore_value", "ignore_lease"], 10);
        }
        self.object(fields)
    }

    fn delete(&mut self) -> String {
        let mut fields = self.interval();
        self.flags(&mut fields, &["prev_kv"], 2);
        self.object(fields)
    }

    fn compare(&mut self) -> String {
        let mut fields = self.interval();
        let target = self.below(5);
        let targets = ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
        fields.push(("target", self.variant(&targets, target)));
        fields.push((
            "result",
            self.any_variant(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]),
        ));
        fields.push(match target {
            0 => ("version", self.small(2)),
            1 => ("create_revision", self.some_revision()),
            2 => ("mod_revision", self.some_revision()),
            3 => ("value", self.bytes(&VALUES)),
            _ => ("lease", self.small(2)),
        });
        self.object(fields)
    }

    fn list(&mut self, item: impl Fn(&mut Self) -> String) -> String {
        let items: Vec<_> = (0..self.below(3)).map(|_| item(self)).collect();
        format!("[{}]", items.join(","))
    }

    fn txn(&mut self, depth: usize) -> String {
        let operation = |this: &mut Self| {
            let field = match this.below(if depth < 2 { 7 } else { 6 }) {
                0..=1 => ("request_range", this.range()),
                2..=4 => ("request_put", this.put(false)),
                5 => ("request_delete_range", this.delete()),
                _ => ("request_txn", this.txn(depth + 1)),
            };
            this.exact(vec![field])
        };
        let fields = vec![
            ("compare", self.list(Self::compare)),
            ("success", self.list(operation)),
            ("failure", self.list(operation)),
        ];
        self.object(fields)
    }

    /// A lease request. Leases have fixed ids and outlast the test, so that both servers keep the
    /// same ones.
    fn of_leases(&mut self) -> Request {
        let mut fields = vec![("ID", self.lease())];
        let path = match self.below(10) {
            0..=3 => {
                fields.push(("TTL", self.integer(6_000)));
                return ("lease/grant", self.exact(fields));
            }
            4 => self.pick(&["lease/revoke", "kv/lease/revoke"]),
            5 => self.pick(&["lease/leases", "kv/lease/leases"]),
            6 => return ("lease/keepalive", self.exact(fields)),
            _ => self.pick(&["lease/timetolive", "kv/lease/timetolive"]),
        };
        self.flags(&mut fields, &["keys"], 1);
        (path, self.object(fields))
    }

    /// A Lock or Election request. Each name is used with one lease only, so that no call waits.
    /// No call repeats another, because Holdfast then writes the key again, and etcd does not.
    fn of_recipes(&mut self) -> Request {
        let lease = self.below(3) + 1;
        let (name, key) = (format!("l{lease}"), format!("l{lease}/{lease}"));
        let (name, key) = (
            self.bytes(&[name.as_bytes()]),
            self.bytes(&[key.as_bytes()]),
        );
        let mut fields = vec![("name", name), ("lease", self.integer(lease as i64))];
        let value = ("value", self.bytes(&VALUES));
        match self.below(7) {
            0 => {
                fields[0].1 = self.bytes(&[b"unlocked at once"]);
                ("lock/lock", self.exact(fields))
            }
            1 => ("lock/unlock", self.object(vec![("key", key)])),
            2 => ("election/leader", self.exact(fields)),
            3..=4 => {
                let new_value = format!("value {}", self.below(1 << 30));
                fields.push(("value", self.bytes(&[new_value.as_bytes()])));
                ("election/campaign", self.exact(fields))
            }
            _ => {
                fields.extend([("key", key), ("rev", self.some_revision())]);
                let leader = ("leader", self.exact(fields));
                let path = self.pick(&["election/proclaim", "election/resign"]);
                (path, self.exact(vec![leader, value]))
            }
        }
    }

    /// Each key has one range end, because the servers order permissions of equal keys differently.
    fn permitted_keys(&mut self) -> Vec<Field> {
        // The last range is empty, which etcd 3.4 does not refuse.
        let ranges = [("a", "c"), ("b", ""), ("c", "\0"), ("\0", "b"), ("z", "a")];
        let (key, end) = self.pick(&ranges[..if self.is_recent { 5 } else { 4 }]);
        let [key, end] = [key, end].map(|text| self.bytes(&[text.as_bytes()]));
        vec![("key", key), ("range_end", end)]
    }

    /// A request about users or roles. It never names a user that logs in, so that tokens stay
    /// valid.
    fn of_users(&mut self) -> Request {
        let user = self.pick(&[r#""x""#, r#""\u00e9""#]).to_owned();
        let role = self.pick(&[r#""r""#, r#""r""#, r#""s""#]).to_owned();
        let (path, fields) = match self.below(16) {
            0..=1 => {
                let options = self.exact(vec![("no_password", "true".to_owned())]);
                ("auth/user/add", vec![("name", user), ("options", options)])
            }
            2 => ("auth/user/get", vec![("name", user)]),
            3 => ("auth/user/delete", vec![("name", user)]),
            4 => ("auth/user/grant", vec![("user", user), ("role", role)]),
            5 => ("auth/user/revoke", vec![("name", user), ("role", role)]),
            6..=7 => ("auth/role/add", vec![("name", role)]),
            8..=9 => ("auth/role/get", vec![("role", role)]),
            10 => ("auth/role/delete", vec![("role", r#""s""#.to_owned())]),
            11..=13 => {
                let mut permission = self.permitted_keys();
                permission.push((
                    "permType",
                    self.any_variant(&["READ", "WRITE", "READWRITE"]),
                ));
                (
                    "auth/role/grant",
                    vec![("name", role), ("perm", self.exact(permission))],
                )
            }
            14 => (
                "auth/role/revoke",
                [self.permitted_keys(), vec![("role", role)]].concat(),
            ),
            _ => (self.pick(&["auth/user/list", "auth/role/list"]), Vec::new()),
        };
        (path, self.exact(fields))
    }

    pub(crate) fn request(&mut self) -> Request {
        match self.below(40) {
            0..=7 => ("kv/range", self.range()),
            8..=15 => ("kv/put", self.put(true)),
            16 => ("kv/deleterange", self.delete()),
            17..=23 => ("kv/txn", self.txn(0)),
            24 => {
                let fields = vec![("revision", self.some_revision())];
                ("kv/compaction", self.exact(fields))
            }
            25..=29 => self.of_leases(),
            30..=34 => self.of_recipes(),
            _ => self.of_users(),
        }
    }
}

fn lower_camel(name: &str) -> String {
    let mut words = name.split('_');
    let first = words.next().unwrap().to_owned();
    words.fold(first, |name, word| {
        name + &word[..1].to_uppercase() + &word[1..]
    })
}
