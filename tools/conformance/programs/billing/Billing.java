package billing;

import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.kafka.annotation.KafkaListener;

/** A pod for test_audit_on_kafka.py. Each topic is one incident, and is read by a group of the same name. */
@SpringBootApplication
public class Billing {
    private static final Logger LOG = LoggerFactory.getLogger(Billing.class);
    private static final String COMMITTED = "isolation.level=read_committed";
    private final Executor background = Executors.newSingleThreadExecutor();

    public static void main(String[] arguments) {
        SpringApplication.run(Billing.class, arguments);
    }

    @KafkaListener(topics = "rebalance", groupId = "rebalance")
    @KafkaListener(topics = "deleted", groupId = "deleted")
    @KafkaListener(topics = "poison", groupId = "poison")
    @KafkaListener(topics = "stopped", groupId = "stopped", autoStartup = "${is-first}")
    @KafkaListener(topics = "compacted", groupId = "compacted")
    @KafkaListener(topics = "transactions", groupId = "transactions", properties = COMMITTED)
    @KafkaListener(topics = "skipped", groupId = "skipped", properties = COMMITTED)
    @KafkaListener(topics = "uncommitted", groupId = "uncommitted")
    void bill(ConsumerRecord<String, String> order) {
        log("Billing", order);
        if (order.topic().equals("poison") && order.value().matches("a-\\d*7")) {
            throw new IllegalArgumentException("no such customer");
        }
        log("Billed", order);
    }

    /** Offsets are committed on time, although the first pod's background thread hangs at an order from a-10 on. */
    @KafkaListener(topics = "killed", groupId = "killed",
        properties = {"enable.auto.commit=true", "auto.commit.interval.ms=200"})
    void billLater(ConsumerRecord<String, String> order) {
        background.execute(() -> {
            while (order.value().matches("a-\\d\\d+")) {
                LockSupport.park();
            }
            bill(order);
        });
    }

    private static void log(String verb, ConsumerRecord<String, String> order) {
        LOG.info("{} {} from {} partition {} offset {}", verb, order.value(), order.topic(), order.partition(), order.offset());
    }
}
