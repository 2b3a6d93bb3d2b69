package shop;

import java.net.URI;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.rabbit.config.RetryInterceptorBuilder;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.retry.RepublishMessageRecoverer;

/**
 * Fails every message, and republishes it with its error.
 *
 * <p>Arguments: the URL, the queue, the error queue, and "true" to record stack traces.
 */
public class RabbitConsumer {
    static class CardDeclinedException extends RuntimeException {
        CardDeclinedException(String message) {
            super(message);
        }
    }

    static void charge(Message message) {
        throw new CardDeclinedException("The card has expired");
    }

    public static void main(String[] arguments) {
        var connections = new CachingConnectionFactory(URI.create(arguments[0]));
        var recoverer = new RepublishMessageRecoverer(new RabbitTemplate(connections), "", arguments[2]);
        if (Boolean.parseBoolean(arguments[3])) {
            recoverer.includeStackTrace(true);
        }
        var container = new SimpleMessageListenerContainer(connections);
        container.setQueueNames(arguments[1]);
        container.setMessageListener(RabbitConsumer::charge);
        container.setAdviceChain(RetryInterceptorBuilder.stateless().maxRetries(0).recoverer(recoverer).build());
        container.start();
        System.out.println("Listening");
    }
}
