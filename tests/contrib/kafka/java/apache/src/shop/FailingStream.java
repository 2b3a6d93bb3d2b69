package shop;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.connect.json.JsonDeserializer;
import org.apache.kafka.connect.json.JsonSerializer;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.errors.LogAndContinueExceptionHandler;
import org.apache.kafka.streams.errors.LogAndContinueProcessingExceptionHandler;
import org.apache.kafka.streams.kstream.Consumed;

/** A Kafka Streams application that fails each JSON order. Its arguments are the servers and the topic. */
public class FailingStream {
    public static void main(String[] arguments) {
        var topic = arguments[1];
        var config = new Properties();
        config.put(StreamsConfig.BOOTSTRAP_SERVERS_CONFIG, arguments[0]);
        config.put(StreamsConfig.APPLICATION_ID_CONFIG, topic + "-group");
        config.put(StreamsConfig.ERRORS_DEAD_LETTER_QUEUE_TOPIC_NAME_CONFIG, topic + "-dlt");
        config.put(StreamsConfig.DESERIALIZATION_EXCEPTION_HANDLER_CLASS_CONFIG, LogAndContinueExceptionHandler.class);
        config.put(StreamsConfig.PROCESSING_EXCEPTION_HANDLER_CLASS_CONFIG, LogAndContinueProcessingExceptionHandler.class);

        var builder = new StreamsBuilder();
        var json = Serdes.serdeFrom(new JsonSerializer(), new JsonDeserializer());
        builder.stream(List.of(topic, topic + "-replay"), Consumed.with(Serdes.String(), json))
                .foreach((key, order) -> charge(order));
        new KafkaStreams(builder.build(), config).start();
    }

    private static void charge(JsonNode order) {
        if (!order.hasNonNull("currency")) {
            throw new IllegalArgumentException("Order " + order.get("id") + " has no currency");
        }
        throw new IllegalStateException("No exchange rate for order " + order.get("id"));
    }
}
