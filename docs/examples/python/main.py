"""Put, compare-and-swap, watch and lock, with etcd3gw."""

import os
import time
from base64 import b64encode
from urllib.parse import urlsplit

import etcd3gw

KEY = "/stock/apples"

endpoint = urlsplit(os.environ["ETCDCTL_ENDPOINTS"].split(",")[0])
client = etcd3gw.client(
    protocol="https",
    host=endpoint.hostname,
    port=endpoint.port,
    ca_cert=os.environ["ETCDCTL_CACERT"],
    cert_cert=os.environ["ETCDCTL_CERT"],
    cert_key=os.environ["ETCDCTL_KEY"],
    timeout=30,
)
# Otherwise the variable REQUESTS_CA_BUNDLE would override ca_cert.
client.session.trust_env = False

client.put(KEY, "10")
[(_, metadata)] = client.get(KEY, metadata=True)
revision = int(metadata["mod_revision"])

# Write only if the value is still 10. So the second attempt fails.
for _ in range(2):
    print("swapped:", client.replace(KEY, "10", "9"))

# A watch from a revision also gets the changes that were made before the call.
event = client.watch_once(KEY, timeout=30, start_revision=revision + 1)
print("changed to:", event["kv"]["value"].decode())


def key_value(key, value):
    return {"key": b64encode(key.encode()).decode(), "value": b64encode(value.encode()).decode()}


# The lock ends with its lease. For work of more than 60 s, call lock.refresh().
lock = client.lock("restock", ttl=60)
while not lock.acquire():
    time.sleep(1)
try:
    is_owner = {"target": "VALUE", "result": "EQUAL", **key_value(lock.key, lock.uuid)}
    put = {"request_put": key_value(KEY, "20")}
    response = client.transaction({"compare": [is_owner], "success": [put]})
    print("written under the lock:", response.get("succeeded", False))
finally:
    lock.release()
