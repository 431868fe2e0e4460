import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.grpc.netty.GrpcSslContexts;

ByteSequence bytes(String text) {
    return ByteSequence.from(text, UTF_8);
}

void main(String[] arguments) throws Exception {
    var client = Client.builder()
            .endpoints(arguments[0].split(","))
            .sslContext(GrpcSslContexts.forClient().trustManager(new File(arguments[1])).build())
            .user(bytes(arguments[2]))
            .password(bytes(arguments[3]))
            .build();
    long lease = client.getLeaseClient().grant(10).get().getID();
    var withLease = PutOption.builder().withLeaseId(lease).build();
    long revision = client.getKVClient().put(bytes("alive"), bytes(""), withLease).get().getHeader().getRevision();
    client.getLeaseClient().keepAlive(lease, Observers.observer(_ -> {}));
    var listener = Watch.listener(
            response -> response.getEvents().forEach(it -> IO.println("event " + it.getKeyValue().getValue())),
            Throwable::printStackTrace);
    client.getWatchClient().watch(bytes("ping"), WatchOption.builder().withRevision(revision).build(), listener);
    IO.println("ready");
    Thread.currentThread().join();
}
