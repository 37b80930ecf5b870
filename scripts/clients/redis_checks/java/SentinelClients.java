import io.lettuce.core.ReadFrom;
import io.lettuce.core.RedisClient;
import io.lettuce.core.RedisException;
import io.lettuce.core.RedisURI;
import io.lettuce.core.codec.StringCodec;
import io.lettuce.core.masterreplica.MasterReplica;
import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.function.BooleanSupplier;
import org.redisson.Redisson;
import org.redisson.config.Config;

/**
 * Uses one Java client through Sentinel, before and after a failover.
 *
 * <p>Usage: SentinelClients lettuce|redisson URL TOKEN SENTINEL_PORT...
 */
public class SentinelClients {
    private static final Duration TIMEOUT = Duration.ofSeconds(90);

    public static void main(String[] arguments) {
        var token = arguments[2];
        var ports = List.of(arguments).subList(3, arguments.length);
        try {
            var afterFailover = arguments[0].equals("lettuce") ? lettuce(token, ports) : redisson(token, ports);
            System.out.println("ready");
            System.in.read();
            afterFailover.call();
            System.out.println("done");
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        // The clients' threads would keep the process alive.
        System.exit(0);
    }

    /** Connects as Spring Data Redis does with and without ReadFrom. Returns the checks after the failover. */
    private static Callable<Void> lettuce(String token, List<String> ports) throws InterruptedException {
        var builder = RedisURI.builder().withSentinelMasterId("main").withPassword(token.toCharArray());
        for (var port : ports) {
            var sentinel = RedisURI.Builder.redis("127.0.0.1", Integer.parseInt(port));
            builder.withSentinel(sentinel.withPassword(token.toCharArray()).build());
        }
        var uri = builder.withDatabase(2).withTimeout(Duration.ofSeconds(5)).build();
        var client = RedisClient.create();
        var primary = client.connect(uri).sync();
        var connection = MasterReplica.connect(client, StringCodec.UTF8, uri);
        connection.setReadFrom(ReadFrom.REPLICA_PREFERRED);
        var routed = connection.sync();

        routed.hset("user", "name", "alice");
        expect(1L, primary.incr("visits"));
        retryUntil(() -> "1".equals(routed.get("visits")));
        return () -> {
            retryUntil(() -> "OK".equals(routed.set("routed", "1")));
            retryUntil(() -> "OK".equals(primary.set("direct", "1")));
            expect("alice", primary.hget("user", "name"));
            expect(2L, routed.incr("visits"));
            retryUntil(() -> "2".equals(routed.get("visits")));
            return null;
        };
    }

    /** Redisson reads from replicas by default. Returns the checks after the failover. */
    private static Callable<Void> redisson(String token, List<String> ports) throws InterruptedException {
        var config = new Config().setPassword(token);
        var servers = config.useSentinelServers().setMasterName("main").setSentinelPassword(token);
        for (var port : ports) {
            servers.addSentinelAddress("redis://127.0.0.1:" + port);
        }
        var client = Redisson.create(config);
        var user = client.<String, String>getMap("user");
        var visits = client.getAtomicLong("visits");

        expect(null, user.put("name", "alice"));
        expect(1L, visits.incrementAndGet());
        retryUntil(() -> "alice".equals(user.get("name")));
        return () -> {
            retryUntil(() -> {
                client.getBucket("after").set("failover", Duration.ofMinutes(10));
                return true;
            });
            expect("alice", user.put("name", "bob"));
            expect(2L, visits.incrementAndGet());
            retryUntil(() -> "bob".equals(user.get("name")));
            return null;
        };
    }

    private static void expect(Object expected, Object actual) {
        if (!Objects.equals(expected, actual)) {
            throw new AssertionError("expected " + expected + ", got " + actual);
        }
    }

    private static void retryUntil(BooleanSupplier condition) throws InterruptedException {
        var deadline = Instant.now().plus(TIMEOUT);
        RuntimeException lastError = null;
        while (Instant.now().isBefore(deadline)) {
            try {
                if (condition.getAsBoolean()) {
                    return;
                }
            } catch (RedisException | CancellationException | org.redisson.client.RedisException error) {
                // Lettuce cancels the commands that wait for a node that has left the topology.
                lastError = error;
            }
            Thread.sleep(100);
        }
        throw new AssertionError("the condition did not hold within " + TIMEOUT, lastError);
    }
}
