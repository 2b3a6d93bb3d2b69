package shop;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.NoSuchElementException;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/**
 * The application to which a test adds the classes of the Kafka guide. It charges an order in euros, and fails for two other
 * kinds until the file "fixed" exists. Each charge is a line in the file "charges".
 */
@SpringBootApplication
public class BillingApplication {
    public static void main(String[] arguments) {
        SpringApplication.run(BillingApplication.class, arguments);
    }

    void charge(String key, String order) {
        if (!Files.exists(Path.of("fixed"))) {
            if (order.contains("NOK")) {
                throw new NoSuchElementException("No exchange rate for NOK");
            }
            if (!order.contains("currency")) {
                throw new IllegalArgumentException("Order " + key + " has no currency");
            }
        }
        try {
            Files.writeString(
                    Path.of("charges"), key + " " + order + "\n", StandardOpenOption.CREATE, StandardOpenOption.APPEND);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }
}
