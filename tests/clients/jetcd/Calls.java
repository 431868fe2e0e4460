// The checks of docs/reference/clients.md, "HTTP/2 libraries and proxies", with jetcd and
// grpc-java.
// Usage: java -cp JARS Calls.java URL

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import com.google.protobuf.ByteString;
import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.api.KVGrpc;
import io.etcd.jetcd.api.RangeRequest;
import io.etcd.jetcd.api.WatchCreateRequest;
import io.etcd.jetcd.api.WatchGrpc;
import io.etcd.jetcd.api.WatchRequest;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.ManagedChannelBuilder;
import io.grpc.stub.StreamObserver;
import java.net.URI;
import java.util.List;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.Stream;

public class Calls {
    static final int TIMEOUT_SECONDS = 60;
    static final ByteSequence LARGE = bytes("v".repeat(1 << 20));
    static final int LARGE_KEYS = 8;
    static final int CALLS = 200;
    static URI url;
    static Client client;

    interface Check {
        void run() throws Exception;
    }

    /** The responses of a stream, and its error. */
    static class Responses<T> implements StreamObserver<T> {
        final LinkedBlockingQueue<Object> queue = new LinkedBlockingQueue<>();

        public void onNext(T response) {
            queue.add(response);
        }

        public void onError(Throwable error) {
            queue.add(error);
        }

        public void onCompleted() {}

        @SuppressWarnings("unchecked")
        T next() throws Exception {
            Object next = queue.poll(TIMEOUT_SECONDS, SECONDS);
            check(next != null && !(next instanceof Throwable), "the response " + next);
            return (T) next;
        }
    }

    public static void main(String[] arguments) {
        url = URI.create(arguments[0]);
        client = Client.builder().endpoints(url).maxInboundMessageSize(Integer.MAX_VALUE).build();
        List<Check> checks = List.of(Calls::putAndGet, Calls::largeRange, Calls::refusal,
                Calls::events, Calls::keepAlive, Calls::cancellation);
        try {
            for (Check check : checks) {
                check.run();
            }
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            // The library's threads would keep the process alive.
            System.exit(1);
        }
        System.out.println(checks.size() + " passed");
        System.exit(0);
    }

    static void putAndGet() throws Exception {
        put("key", bytes("value"));
        var calls = Stream.generate(() -> client.getKVClient().get(bytes("key"))).limit(CALLS);
        for (var call : calls.toList()) {
            check(get(call).getKvs().get(0).getValue().equals(bytes("value")), "the value");
        }
    }

    static void largeRange() throws Exception {
        for (int number = 0; number < LARGE_KEYS; number++) {
            put("large/" + number, LARGE);
        }
        GetOption prefix = GetOption.builder().isPrefix(true).build();
        var found = get(client.getKVClient().get(bytes("large/"), prefix)).getKvs().stream();
        check(found.filter(kv -> kv.getValue().equals(LARGE)).count() == LARGE_KEYS, "the values");
    }

    static void refusal() throws Exception {
        GetOption future = GetOption.builder().withRevision(1L << 40).build();
        try {
            get(client.getKVClient().get(bytes("key"), future));
            check(false, "a future revision is read");
        } catch (ExecutionException error) {
            check(error.getMessage().contains("is a future revision"), "the error " + error);
        }
    }

    static void events() throws Exception {
        var responses = new Responses<WatchResponse>();
        WatchOption option = WatchOption.builder().withCreateNotify(true).build();
        try (var watcher = client.getWatchClient()
                .watch(bytes("watched"), option, responses::onNext, responses::onError)) {
            responses.next();
            for (ByteSequence value : List.of(bytes("first"), LARGE, bytes("last"))) {
                put("watched", value);
                var event = responses.next().getEvents().get(0);
                check(event.getKeyValue().getValue().equals(value), "the event");
            }
        }
    }

    static void keepAlive() throws Exception {
        var renewals = new Responses<io.etcd.jetcd.lease.LeaseKeepAliveResponse>();
        long lease = get(client.getLeaseClient().grant(5)).getID();
        try (var renewing = client.getLeaseClient().keepAlive(lease, renewals)) {
            check(renewals.next().getTTL() == 5 && renewals.next().getTTL() == 5, "the renewals");
        }
    }

    /** Uses the stubs of grpc-java, because jetcd's futures do not cancel their calls. */
    static void cancellation() throws Exception {
        var channel = ManagedChannelBuilder.forAddress(url.getHost(), url.getPort())
                .usePlaintext().build();
        var responses = new Responses<io.etcd.jetcd.api.WatchResponse>();
        var create = WatchCreateRequest.newBuilder().setKey(ByteString.copyFromUtf8("watched"));
        WatchGrpc.newStub(channel).watch(responses)
                .onNext(WatchRequest.newBuilder().setCreateRequest(create).build());
        check(responses.next().getCreated(), "the watch's first response");
        var kv = KVGrpc.newFutureStub(channel);
        var range = RangeRequest.newBuilder().setKey(ByteString.copyFromUtf8("large/0")).build();
        var calls = Stream.generate(() -> kv.range(range)).limit(CALLS).toList();
        get(calls.get(0));
        calls.forEach(call -> call.cancel(true));
        put("watched", bytes("after"));
        check(responses.next().getEventsCount() == 1, "the event");
        check(get(kv.range(range)).getCount() == 1, "the range");
    }

    static void put(String key, ByteSequence value) throws Exception {
        get(client.getKVClient().put(bytes(key), value));
    }

    static <T> T get(Future<T> future) throws Exception {
        return future.get(TIMEOUT_SECONDS, SECONDS);
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }

    static void check(boolean holds, String what) {
        if (!holds) {
            throw new AssertionError("wrong: " + what);
        }
    }
}
