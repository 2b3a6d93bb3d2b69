package shop;

import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.kafka.annotation.BackOff;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.scheduling.annotation.EnableScheduling;

/** A consumer with retry topics. It fails a record with the value "never", and any other until it is recovered and retried. */
@SpringBootApplication
@EnableScheduling
public class RetryingConsumer {
    public static void main(String[] arguments) {
        SpringApplication.run(RetryingConsumer.class, arguments);
    }

    @RetryableTopic(attempts = "3", backOff = @BackOff(delay = 10), autoCreateTopics = "false")
    @KafkaListener(topics = {"${retryable}", "${retryable}-replay"}, groupId = "${retryable}-group")
    void onOrder(ConsumerRecord<String, String> order) {
        if (order.value().equals("never") || !order.topic().endsWith("-replay-retry")) {
            throw new IllegalStateException("The bank is closed");
        }
    }
}
