import java.time.Duration;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.redisson.Redisson;
import org.redisson.api.BatchOptions;
import org.redisson.api.RateType;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.listener.ChannelTopic;
import org.springframework.data.redis.listener.RedisMessageListenerContainer;
import org.springframework.data.redis.serializer.RedisSerializer;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.config.ConfigureNotifyKeyspaceEventsAction;
import org.springframework.session.events.SessionDestroyedEvent;

/**
 * Features of Redisson and Spring Session that lean on more than single commands. Each prints NAME=RESULT.
 *
 * <p>The arguments are the HOST:PORT of the server that is used, and of one for a second client.
 */
public class Features {
    static final int INCREMENTS = 2_000;
    /** Redisson needs all replies to such a batch in one packet, from Redis too. */
    static final int ATOMIC_INCREMENTS = 20;
    static final int SESSIONS = 10;

    static RedissonClient redisson(String address) {
        var config = new Config();
        config.useSingleServer().setAddress("redis://" + address);
        return Redisson.create(config);
    }

    static long countInBatch(RedissonClient client, String key, BatchOptions options, int increments) {
        var batch = client.createBatch(options.skipResult());
        for (int each = 0; each < increments; each++) batch.getAtomicLong(key).incrementAndGetAsync();
        batch.execute();
        return client.getAtomicLong(key).get();
    }

    /** Return how many sessions are heard to end, of which half are logged out and half expire. */
    static <S extends Session> long endedSessions(String address) throws Exception {
        var connections = new LettuceConnectionFactory(address.split(":")[0], Integer.parseInt(address.split(":")[1]));
        connections.afterPropertiesSet();
        new ConfigureNotifyKeyspaceEventsAction().configure(connections.getConnection());
        var template = new RedisTemplate<String, Object>();
        template.setConnectionFactory(connections);
        template.setKeySerializer(RedisSerializer.string());
        template.setHashKeySerializer(RedisSerializer.string());
        template.afterPropertiesSet();

        var open = new CountDownLatch(SESSIONS);
        var indexed = new RedisIndexedSessionRepository(template);
        indexed.setDefaultMaxInactiveInterval(Duration.ofSeconds(5));
        indexed.setApplicationEventPublisher(event -> {
            if (event instanceof SessionDestroyedEvent) open.countDown();
        });
        var container = new RedisMessageListenerContainer();
        container.setConnectionFactory(connections);
        var ends = List.of(indexed.getSessionDeletedChannel(), indexed.getSessionExpiredChannel());
        container.addMessageListener(indexed, ends.stream().map(ChannelTopic::new).toList());
        container.afterPropertiesSet();
        container.start();

        @SuppressWarnings("unchecked") // the class of the repository's sessions is not public
        var sessions = (SessionRepository<S>) indexed;
        for (int each = 0; each < SESSIONS; each++) {
            S session = sessions.createSession();
            sessions.save(session);
            if (each < SESSIONS / 2) sessions.deleteById(session.getId());
        }
        open.await(60, TimeUnit.SECONDS);
        return SESSIONS - open.getCount();
    }

    static void print(String name, Object result) {
        System.out.println(name + "=" + result);
    }

    static void printAll(String address, String otherAddress) throws Exception {
        var client = redisson(address);
        print("batch", countInBatch(client, "plain", BatchOptions.defaults(), INCREMENTS));
        var atomic = BatchOptions.defaults().executionMode(BatchOptions.ExecutionMode.REDIS_WRITE_ATOMIC);
        print("atomic_batch", countInBatch(client, "atomic", atomic, ATOMIC_INCREMENTS));

        var lock = client.getLock("lock:report");
        lock.lock();
        lock.unlock();
        print("is_locked", lock.isLocked());
        var limiter = client.getRateLimiter("lock:rate");
        limiter.trySetRate(RateType.OVERALL, 1, Duration.ofHours(1));
        print("permits", List.of(limiter.tryAcquire(), limiter.tryAcquire()));

        var adders = List.of(client.getLongAdder("sum"), redisson(otherAddress).getLongAdder("sum"));
        Thread.sleep(2_000); // a site hears of the subscribers at other sites with a delay
        adders.forEach(adder -> adder.add(21));
        print("sum", adders.get(0).sum());

        var filter = client.<String>getBloomFilter("seen");
        filter.tryInit(55_000_000, 0.03);
        filter.add("ann");
        print("filter", List.of(filter.contains("ann"), filter.contains("bob")));

        print("ended_sessions", endedSessions(address));
    }

    public static void main(String[] arguments) {
        try {
            printAll(arguments[0], arguments[1]);
        } catch (Exception error) {
            error.printStackTrace();
        }
        System.exit(0); // the libraries' threads would go on
    }
}
