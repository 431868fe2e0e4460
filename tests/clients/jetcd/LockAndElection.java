// Checks lock and election of the unmodified jetcd. Its own tests are not published, and start
// their servers with Docker. Usage: java -cp JARS LockAndElection.java URL

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.Election;
import io.etcd.jetcd.election.CampaignResponse;
import io.etcd.jetcd.election.LeaderKey;
import io.etcd.jetcd.election.LeaderResponse;
import io.etcd.jetcd.election.NoLeaderException;
import io.etcd.jetcd.election.NotLeaderException;
import io.etcd.jetcd.lock.LockResponse;
import io.etcd.jetcd.options.GetOption;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;

public class LockAndElection {
    static final int TIMEOUT_SECONDS = 30;
    static Client client;
    static int passed;
    static int failed;

    interface Check {
        void run(ByteSequence name) throws Exception;
    }

    public static void main(String[] arguments) {
        client = Client.builder().endpoints(arguments[0]).build();
        run("a lock is a key with the lease", LockAndElection::lockKey);
        run("a lock needs no lease", LockAndElection::lockWithoutLease);
        run("an unknown lease is refused", LockAndElection::unknownLease);
        run("waiters get the lock in order", LockAndElection::lockOrder);
        run("a lock ends when its lease expires", LockAndElection::lockExpiry);
        run("an election without candidates has no leader", LockAndElection::noLeader);
        run("a leader proclaims until it resigns", LockAndElection::proclaim);
        run("the next candidate follows a revoked leader", LockAndElection::succession);
        run("an observer sees each value and leader", LockAndElection::observe);
        System.out.printf("%d passed, %d failed%n", passed, failed);
        System.exit(failed == 0 ? 0 : 1);
    }

    static void run(String name, Check check) {
        try {
            check.run(bytes(name));
            System.out.println("ok: " + name);
            passed++;
        } catch (Exception | AssertionError error) {
            System.out.println("FAILED: " + name);
            error.printStackTrace(System.out);
            failed++;
        }
    }

    static void lockKey(ByteSequence name) throws Exception {
        long lease = lease(60);
        ByteSequence key = get(lock(name, lease)).getKey();
        expect(name.concat(bytes("/" + Long.toHexString(lease))), key);
        expect(lease, get(client.getKVClient().get(key)).getKvs().get(0).getLease());
        get(client.getLockClient().unlock(key));
        expect(0L, keysOf(name));
    }

    static void lockWithoutLease(ByteSequence name) throws Exception {
        ByteSequence key = get(lock(name, 0)).getKey();
        expect(true, get(client.getKVClient().get(key)).getKvs().get(0).getLease() != 0);
    }

    static void unknownLease(ByteSequence name) throws Exception {
        String message = errorOf(lock(name, 123456)).getMessage();
        expect(true, message.contains("etcdserver: requested lease not found"));
        expect(0L, keysOf(name));
    }

    static void lockOrder(ByteSequence name) throws Exception {
        List<Future<LockResponse>> queue = new ArrayList<>();
        while (queue.size() < 4) {
            queue.add(lock(name, lease(60)));
            awaitKeys(name, queue.size());
        }
        while (!queue.isEmpty()) {
            ByteSequence key = get(queue.remove(0)).getKey();
            expect(queue.size() + 1L, keysOf(name));
            expect(false, queue.stream().anyMatch(Future::isDone));
            get(client.getLockClient().unlock(key));
        }
    }

    static void lockExpiry(ByteSequence name) throws Exception {
        get(lock(name, lease(3)));
        get(lock(name, lease(60)));
        expect(1L, keysOf(name));
    }

    static void noLeader(ByteSequence name) throws Exception {
        expect(NoLeaderException.class, errorOf(election().leader(name)).getClass());
    }

    static void proclaim(ByteSequence name) throws Exception {
        LeaderKey leader = get(campaign(name, lease(60), "a")).getLeader();
        expect("a", valueOf(get(election().leader(name))));
        get(election().proclaim(leader, bytes("b")));
        expect("b", valueOf(get(election().leader(name))));
        get(election().resign(leader));
        Throwable error = errorOf(election().proclaim(leader, bytes("c")));
        expect(NotLeaderException.class, error.getClass());
    }

    static void succession(ByteSequence name) throws Exception {
        long lease = lease(60);
        get(campaign(name, lease, "a"));
        Future<CampaignResponse> next = campaign(name, lease(60), "b");
        awaitKeys(name, 2);
        expect("a", valueOf(get(election().leader(name))));
        expect(false, next.isDone());
        get(client.getLeaseClient().revoke(lease));
        expect(get(next).getLeader().getKey(), get(election().leader(name)).getKv().getKey());
    }

    static void observe(ByteSequence name) throws Exception {
        BlockingQueue<String> seen = new LinkedBlockingQueue<>();
        election().observe(name, new Election.Listener() {
            public void onNext(LeaderResponse response) {
                seen.add(valueOf(response));
            }

            public void onError(Throwable error) {
                seen.add(error.toString());
            }

            public void onCompleted() {
                seen.add("end of the stream");
            }
        });
        LeaderKey leader = get(campaign(name, lease(60), "a")).getLeader();
        expect("a", seen.poll(TIMEOUT_SECONDS, SECONDS));
        get(election().proclaim(leader, bytes("b")));
        expect("b", seen.poll(TIMEOUT_SECONDS, SECONDS));
        campaign(name, lease(60), "c");
        awaitKeys(name, 2);
        get(election().resign(leader));
        expect("c", seen.poll(TIMEOUT_SECONDS, SECONDS));
    }

    static Election election() {
        return client.getElectionClient();
    }

    static Future<CampaignResponse> campaign(ByteSequence name, long lease, String value) {
        return election().campaign(name, lease, bytes(value));
    }

    static Future<LockResponse> lock(ByteSequence name, long lease) {
        return client.getLockClient().lock(name, lease);
    }

    static long lease(long seconds) throws Exception {
        return get(client.getLeaseClient().grant(seconds)).getID();
    }

    static long keysOf(ByteSequence name) throws Exception {
        GetOption prefix = GetOption.builder().isPrefix(true).build();
        return get(client.getKVClient().get(name.concat(bytes("/")), prefix)).getCount();
    }

    static void awaitKeys(ByteSequence name, long count) throws Exception {
        long deadline = System.nanoTime() + SECONDS.toNanos(TIMEOUT_SECONDS);
        while (keysOf(name) != count && System.nanoTime() < deadline) {
            MILLISECONDS.sleep(10);
        }
        expect(count, keysOf(name));
    }

    static <T> T get(Future<T> future) throws Exception {
        return future.get(TIMEOUT_SECONDS, SECONDS);
    }

    static Throwable errorOf(Future<?> future) throws Exception {
        try {
            throw new AssertionError("expected an error, got " + get(future));
        } catch (ExecutionException error) {
            return error.getCause();
        }
    }

    static void expect(Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    static String valueOf(LeaderResponse response) {
        return response.getKv().getValue().toString(UTF_8);
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }
}
