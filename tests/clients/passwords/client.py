"""The library has one endpoint, and leaves renewals and new streams to the application."""

import sys
import threading
import time
from urllib.parse import urlsplit

import etcd3
import grpc

BROKEN = (etcd3.Etcd3Exception, grpc.RpcError)

urls, ca, user, password = sys.argv[1:]
url = urlsplit(urls.split(",")[0])
client = etcd3.client(url.hostname, url.port, ca_cert=ca, user=user, password=password, timeout=3)
lease = client.lease(10)
revision = client.put("alive", "", lease).header.revision


def renew():
    while True:
        try:
            lease.refresh()
        except BROKEN as error:
            print(repr(error), file=sys.stderr, flush=True)
        time.sleep(1)


threading.Thread(target=renew, daemon=True).start()
print("ready", flush=True)
while True:
    try:
        events, _ = client.watch("ping", start_revision=revision + 1)
        for event in events:
            revision = event.mod_revision
            print("event", event.value.decode(), flush=True)
    except BROKEN as error:
        print(repr(error), file=sys.stderr, flush=True)
        time.sleep(0.2)
