package shop;

import java.util.Map;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArraySerializer;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.kafka.autoconfigure.KafkaProperties;
import org.springframework.context.annotation.Bean;
import org.springframework.kafka.annotation.BackOff;
import org.springframework.kafka.annotation.KafkaListener;
import org.springframework.kafka.annotation.RetryableTopic;
import org.springframework.kafka.core.ConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;
import org.springframework.kafka.listener.DeadLetterPublishingRecoverer;
import org.springframework.kafka.listener.DefaultErrorHandler;
import org.springframework.kafka.support.serializer.DelegatingByTypeSerializer;
import org.springframework.kafka.support.serializer.ErrorHandlingDeserializer;
import org.springframework.kafka.support.serializer.JacksonJsonDeserializer;
import org.springframework.kafka.support.serializer.JacksonJsonSerializer;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.util.backoff.FixedBackOff;

/** Two consumers of JSON orders that always fail. One uses the dead-letter recoverer, and the other retry topics. */
@SpringBootApplication
@EnableScheduling
public class FailingConsumers {
    public record Order(int id, String currency) {}

    public static void main(String[] arguments) {
        SpringApplication.run(FailingConsumers.class, arguments);
    }

    @KafkaListener(topics = {"${recoverer}", "${recoverer}-replay"}, groupId = "${recoverer}-group")
    void onOrder(Order order) {
        charge(order);
    }

    @RetryableTopic(attempts = "3", backOff = @BackOff(delay = 10), autoCreateTopics = "false", autoStartDltHandler = "false")
    @KafkaListener(topics = {"${retryable}", "${retryable}-replay"}, groupId = "${retryable}-group")
    void onRetryableOrder(Order order) {
        charge(order);
    }

    private void charge(Order order) {
        if (order.currency() == null) {
            throw new IllegalArgumentException("Order " + order.id() + " has no currency");
        }
        throw new IllegalStateException("No exchange rate for order " + order.id());
    }

    @Bean
    static DefaultErrorHandler errorHandler(KafkaTemplate<?, ?> template, @Value("${recoverer}-dlt") String topic) {
        var recoverer = new DeadLetterPublishingRecoverer(template, (record, error) -> new TopicPartition(topic, -1));
        return new DefaultErrorHandler(recoverer, new FixedBackOff(0, 0));
    }

    @Bean
    static ConsumerFactory<?, ?> consumerFactory(KafkaProperties properties) {
        var values = new ErrorHandlingDeserializer<>(new JacksonJsonDeserializer<>(Order.class));
        return new DefaultKafkaConsumerFactory<>(properties.buildConsumerProperties(), new StringDeserializer(), values);
    }

    /** A value that could not be deserialized is published as it came, and an order is serialized again. */
    @Bean
    static KafkaTemplate<String, Object> kafkaTemplate(KafkaProperties properties) {
        var values = new DelegatingByTypeSerializer(
                Map.of(byte[].class, new ByteArraySerializer(), Order.class, new JacksonJsonSerializer<>().noTypeInfo()));
        return new KafkaTemplate<>(
                new DefaultKafkaProducerFactory<>(properties.buildProducerProperties(), new StringSerializer(), values));
    }
}
