package shop;

import com.rabbitmq.jms.admin.RMQConnectionFactory;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import java.util.List;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;

/** The only class that the application gains when it moves from ActiveMQ. */
@Configuration
class QuartetConfiguration {
    @Bean
    ConnectionFactory connectionFactory(@Value("${quartet.urls}") List<String> urls) throws JMSException {
        var factory = new RMQConnectionFactory();
        factory.setUris(urls);
        // Use TLS, and verify the brokers with the JVM's trust store.
        factory.useDefaultSslContext(true);
        // Only the requester may declare its temporary queue.
        factory.setDeclareReplyToDestination(false);
        // Spring reconnects. The client's own recovery would hide the loss of an open transaction.
        factory.setAmqpConnectionFactoryPostProcessor(amqp -> amqp.setAutomaticRecoveryEnabled(false));
        // Turn ActiveMQ's delay property into a JMS delivery time.
        factory.setSendingContextConsumer(context -> {
            var message = context.getMessage();
            if (message.propertyExists("AMQ_SCHEDULED_DELAY")) {
                message.setJMSDeliveryTime(System.currentTimeMillis() + message.getLongProperty("AMQ_SCHEDULED_DELAY"));
            }
        });
        return factory;
    }
}
