# Patroni on Holdfast. tests/drills/patroni runs it, and sets names, addresses, files and
# passwords by Patroni's variables PATRONI_*. See docs/reference/clients.md, "Patroni".
namespace: /service/
scope: shop

etcd3:
  protocol: https
  hosts: n1.example:2379,n2.example:2379,n3.example:2379
  cacert: /etc/patroni/clients.crt
  # The common name is the user, who needs `readwrite` on the prefix /service/shop/.
  cert: /etc/patroni/patroni.crt
  key: /etc/patroni/patroni.key

bootstrap:
  dcs:
    # Patroni's shortest lease, so that the drill is quick. Its defaults are 30, 10 and 10 seconds.
    ttl: 20
    loop_wait: 2
    # The primary demotes itself if it cannot renew its lease within this time. It must be longer
    # than an election in the store.
    retry_timeout: 9
  initdb:
    - encoding: UTF8
    - locale: C

postgresql:
  authentication:
    superuser:
      username: postgres
    replication:
      username: replicator
  parameters:
    unix_socket_directories: ''
  pg_hba:
    - host all all 127.0.0.1/32 scram-sha-256
    - host replication replicator 127.0.0.1/32 scram-sha-256

watchdog:
  mode: 'off'
