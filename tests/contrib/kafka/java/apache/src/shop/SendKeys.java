package shop;

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Sends one record for each key with the default partitioner. Its arguments are the servers, the topic and a file of keys. */
public class SendKeys {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", arguments[0]);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            for (var key : Files.readAllLines(Path.of(arguments[2]))) {
                producer.send(new ProducerRecord<>(arguments[1], key, "from Java"));
            }
        }
    }
}
