import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/**
 * Contends for Redisson's locks, whose waiters Pub/Sub wakes, before and after a failover.
 *
 * <p>Usage: RedissonLocks URL TOKEN SENTINEL_PORT...
 */
public class RedissonLocks {
    private static final int CLIENTS = 4;
    private static final int THREADS = 40;
    private static final int ROUNDS = 10;
    private static final long WAIT_SECONDS = 100;
    /** Longer than the wait, so that only a message can wake a waiter in time. */
    private static final long LEASE_SECONDS = 600;

    public static void main(String[] arguments) {
        try {
            var clients = new ArrayList<RedissonClient>();
            for (int number = 0; number < CLIENTS; number++) {
                clients.add(connect(arguments[1], List.of(arguments).subList(2, arguments.length)));
            }
            contend(clients, "before");
            var held = clients.get(0).getLock("held");
            held.lock(LEASE_SECONDS, TimeUnit.SECONDS);
            System.out.println("ready");
            System.in.read();

            awaitNewPrimary(clients);
            require(!clients.get(1).getLock("held").tryLock(), "the failover has released a lock");
            held.unlock();
            contend(clients, "after");
            System.out.println("done");
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        // The clients' threads would keep the process alive.
        System.exit(0);
    }

    private static RedissonClient connect(String token, List<String> ports) {
        var config = new Config().setPassword(token);
        var servers = config.useSentinelServers().setMasterName("main").setSentinelPassword(token);
        servers.setTimeout(30_000);
        for (var port : ports) {
            servers.addSentinelAddress("redis://127.0.0.1:" + port);
        }
        return Redisson.create(config);
    }

    private static void awaitNewPrimary(List<RedissonClient> clients) throws InterruptedException {
        for (var client : clients) {
            for (int attempt = 0; ; attempt++) {
                try {
                    client.getBucket("probe").set("written");
                    break;
                } catch (org.redisson.client.RedisException error) {
                    require(attempt < 100, "no write succeeds: " + error);
                    Thread.sleep(500);
                }
            }
        }
    }

    /** Increments an unsynchronized counter under one lock, from all threads of all clients. */
    private static void contend(List<RedissonClient> clients, String name) throws Exception {
        var counter = new AtomicInteger();
        var tasks = new ArrayList<Callable<Void>>();
        for (int thread = 0; thread < THREADS; thread++) {
            var lock = clients.get(thread % CLIENTS).getLock(name);
            tasks.add(() -> {
                for (int round = 0; round < ROUNDS; round++) {
                    increment(lock, counter);
                }
                return null;
            });
        }
        for (var result : Executors.newFixedThreadPool(THREADS).invokeAll(tasks)) {
            result.get();
        }
        require(counter.get() == THREADS * ROUNDS, "two threads have held the lock together");
    }

    private static void increment(RLock lock, AtomicInteger counter) throws InterruptedException {
        require(lock.tryLock(WAIT_SECONDS, LEASE_SECONDS, TimeUnit.SECONDS), "a waiter was not woken");
        int value = counter.get();
        Thread.sleep(1);
        counter.set(value + 1);
        lock.unlock();
    }

    private static void require(boolean condition, String failure) {
        if (!condition) {
            throw new AssertionError(failure);
        }
    }
}
