package shop;

import java.util.Collection;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.sink.SinkConnector;
import org.apache.kafka.connect.sink.SinkRecord;
import org.apache.kafka.connect.sink.SinkTask;

/** A Kafka Connect sink that reports each JSON order as failed. */
public class FailingSink extends SinkConnector {
    private Map<String, String> config;

    @Override
    public void start(Map<String, String> config) {
        this.config = config;
    }

    @Override
    public void stop() {}

    @Override
    public String version() {
        return "1";
    }

    @Override
    public ConfigDef config() {
        return new ConfigDef();
    }

    @Override
    public Class<? extends Task> taskClass() {
        return FailingTask.class;
    }

    @Override
    public List<Map<String, String>> taskConfigs(int maxTasks) {
        return List.of(config);
    }

    public static class FailingTask extends SinkTask {
        @Override
        public void put(Collection<SinkRecord> records) {
            for (var record : records) {
                var order = (Map<?, ?>) record.value();
                var error = order.get("currency") == null
                        ? new IllegalArgumentException("Order " + order.get("id") + " has no currency")
                        : new IllegalStateException("No exchange rate for order " + order.get("id"));
                context.errantRecordReporter().report(record, error);
            }
        }

        @Override
        public void start(Map<String, String> config) {}

        @Override
        public void stop() {}

        @Override
        public String version() {
            return "1";
        }
    }
}
