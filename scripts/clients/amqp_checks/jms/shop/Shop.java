package shop;

import jakarta.jms.ConnectionFactory;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.jms.ConnectionFactoryUnwrapper;
import org.springframework.boot.jms.autoconfigure.DefaultJmsListenerContainerFactoryConfigurer;
import org.springframework.context.annotation.Bean;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;

/** A Spring Boot application that names no JMS provider; see test_jms.py. */
@SpringBootApplication
public class Shop {
    public static void main(String[] arguments) throws Exception {
        try {
            SpringApplication.run(Shop.class, arguments).getBean(Rounds.class).run();
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    @Bean
    DefaultJmsListenerContainerFactory durableSubscriptions(
            DefaultJmsListenerContainerFactoryConfigurer configurer, ConnectionFactory connections) {
        var factory = new DefaultJmsListenerContainerFactory();
        configurer.configure(factory, ConnectionFactoryUnwrapper.unwrapCaching(connections));
        factory.setSubscriptionDurable(true);
        factory.setPubSubDomain(true);
        factory.setClientId("shop");
        return factory;
    }
}
