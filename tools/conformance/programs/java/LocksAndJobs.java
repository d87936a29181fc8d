import io.lettuce.core.RedisURI;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.List;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.function.Supplier;
import java.util.stream.Collectors;
import org.redisson.Redisson;
import org.redisson.client.codec.StringCodec;
import org.redisson.config.Config;
import redis.clients.jedis.HostAndPort;
import redis.clients.jedis.RedisSentinelClient;
import redis.clients.jedis.UnifiedJedis;
import redis.clients.jedis.params.SetParams;

/**
 * Locks and jobs through one library of Java, as test_java_and_go.py describes.
 *
 * <p>The arguments are LIBRARY HOST:PORT... One address is a server. Several are the sentinels of "mymaster".
 */
public class LocksAndJobs {
    static final String MASTER = "mymaster";
    static final String LOCK = "lock:report";
    static final String JOBS = "jobs";
    static final String RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then redis.call('del', KEYS[1]) end return 1";
    static final int LOCK_MS = 15_000;
    static final int CONTENDERS = 3;
    static final int CONSUMERS = 2;
    static final int PAUSE_MS = 20;

    static final AtomicInteger holders = new AtomicInteger();
    static final AtomicInteger locks = new AtomicInteger();
    static final AtomicInteger overlaps = new AtomicInteger();
    static final AtomicInteger errors = new AtomicInteger();
    static final Set<String> acknowledged = ConcurrentHashMap.newKeySet();
    static final Set<String> taken = ConcurrentHashMap.newKeySet();
    static volatile boolean isProducing;

    interface Step {
        void run() throws Exception;
    }

    /** One attempt to hold the lock, a push, and a source of consumers, each of which waits for one job. */
    record Library(Step lock, Consumer<String> push, Supplier<Step> consumer) {}

    static void holdLock() throws InterruptedException {
        if (holders.incrementAndGet() > 1) overlaps.incrementAndGet();
        Thread.sleep(PAUSE_MS / 4);
        holders.decrementAndGet();
        locks.incrementAndGet();
    }

    /** The lock of Redis's manual, for the libraries that have none. */
    static Step lockByToken(Predicate<String> acquire, Consumer<String> release) {
        return () -> {
            String token = UUID.randomUUID().toString();
            if (acquire.test(token)) {
                holdLock();
                release.accept(token);
            }
        };
    }

    static Library jedis(List<String> addresses) {
        var servers = addresses.stream().map(HostAndPort::from).collect(Collectors.toSet());
        UnifiedJedis client = addresses.size() == 1
            ? redis.clients.jedis.RedisClient.create(servers.iterator().next())
            : RedisSentinelClient.builder().masterName(MASTER).sentinels(servers).build();
        return new Library(
            lockByToken(
                token -> client.set(LOCK, token, SetParams.setParams().nx().px(LOCK_MS)) != null,
                token -> client.eval(RELEASE, 1, LOCK, token)),
            job -> client.rpush(JOBS, job),
            () -> () -> taken.add(client.blpop(0, JOBS).get(1)));
    }

    static Library lettuce(List<String> addresses) {
        String joined = String.join(",", addresses);
        var uri = RedisURI.create(addresses.size() == 1 ? "redis://" + joined : "redis-sentinel://" + joined + "#" + MASTER);
        var client = io.lettuce.core.RedisClient.create(uri);
        var shared = client.connect().sync();
        return new Library(
            lockByToken(
                token -> shared.set(LOCK, token, io.lettuce.core.SetArgs.Builder.nx().px(LOCK_MS)) != null,
                token -> shared.eval(RELEASE, io.lettuce.core.ScriptOutputType.INTEGER, new String[] {LOCK}, token)),
            job -> shared.rpush(JOBS, job),
            () -> {
                var own = client.connect().sync();
                return () -> {
                    var popped = own.blpop(5, JOBS);
                    if (popped != null) taken.add(popped.getValue());
                };
            });
    }

    static Library redisson(List<String> addresses) {
        String[] urls = addresses.stream().map(address -> "redis://" + address).toArray(String[]::new);
        var config = new Config();
        if (urls.length == 1) config.useSingleServer().setAddress(urls[0]);
        else config.useSentinelServers().setMasterName(MASTER).addSentinelAddress(urls);
        var client = Redisson.create(config);
        var queue = client.<String>getBlockingQueue(JOBS, StringCodec.INSTANCE);
        Step lock = () -> {
            var held = client.getLock(LOCK);
            held.lock(LOCK_MS, java.util.concurrent.TimeUnit.MILLISECONDS);
            holdLock();
            held.unlock();
        };
        return new Library(lock, queue::add, () -> () -> taken.add(queue.take()));
    }

    /** Run a step for ever in a thread of its own, and count its errors. */
    static void repeat(Step step) {
        new Thread(() -> {
            while (true) {
                try {
                    Thread.sleep(PAUSE_MS);
                    step.run();
                } catch (Exception error) {
                    errors.incrementAndGet();
                    System.err.println(error);
                }
            }
        }).start();
    }

    public static void main(String[] arguments) throws Exception {
        var addresses = List.of(arguments).subList(1, arguments.length);
        Library library = switch (arguments[0]) {
            case "jedis" -> jedis(addresses);
            case "lettuce" -> lettuce(addresses);
            default -> redisson(addresses);
        };
        for (int each = 0; each < CONTENDERS; each++) repeat(library.lock());
        for (int each = 0; each < CONSUMERS; each++) repeat(library.consumer().get());
        var numbers = new AtomicInteger();
        repeat(() -> {
            if (isProducing) {
                String job = String.valueOf(numbers.incrementAndGet());
                library.push().accept(job);
                acknowledged.add(job);
            }
        });
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) {
            isProducing = line.equals("produce");
            long waiting = acknowledged.stream().filter(job -> !taken.contains(job)).count();
            System.out.printf("locks=%s overlaps=%s jobs=%d waiting=%d errors=%s%n",
                locks, overlaps, acknowledged.size(), waiting, errors);
        }
        System.exit(0);
    }
}
