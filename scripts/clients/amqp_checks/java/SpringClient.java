import java.util.ArrayList;
import java.util.Arrays;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import org.springframework.amqp.AmqpException;
import org.springframework.amqp.AmqpRejectAndDontRequeueException;
import org.springframework.amqp.core.AnonymousQueue;
import org.springframework.amqp.core.BindingBuilder;
import org.springframework.amqp.core.Message;
import org.springframework.amqp.core.MessageListener;
import org.springframework.amqp.core.Queue;
import org.springframework.amqp.core.QueueBuilder;
import org.springframework.amqp.core.TopicExchange;
import org.springframework.amqp.rabbit.connection.CachingConnectionFactory;
import org.springframework.amqp.rabbit.connection.CorrelationData;
import org.springframework.amqp.rabbit.core.RabbitAdmin;
import org.springframework.amqp.rabbit.core.RabbitTemplate;
import org.springframework.amqp.rabbit.listener.SimpleMessageListenerContainer;
import org.springframework.amqp.rabbit.listener.adapter.MessageListenerAdapter;
import org.springframework.amqp.rabbit.listener.adapter.ReplyingMessageListener;
import org.springframework.amqp.rabbit.retry.RepublishMessageRecoverer;

/** Spring AMQP with its default settings; see BasicsCheck and RoundChecks in fixture.py. */
public class SpringClient {
    static final long WAIT_MS = 200_000;

    final CachingConnectionFactory factory;
    final RabbitAdmin admin;
    final RabbitTemplate template;

    SpringClient(String url) throws Exception {
        var client = Checks.factory(url);
        // Spring has its own recovery, and turns this one off in the factories that it creates.
        client.setAutomaticRecoveryEnabled(false);
        factory = new CachingConnectionFactory(client);
        admin = new RabbitAdmin(factory);
        template = new RabbitTemplate(factory);
        template.setReplyTimeout(WAIT_MS);
    }

    public static void main(String[] arguments) {
        Checks.runAndExit(() -> {
            var client = new SpringClient(arguments[1]);
            if (arguments[0].equals("rounds")) {
                client.rounds(arguments[2], Integer.parseInt(arguments[3]));
            }
            client.checkListener();
            client.checkRequestReply();
            client.checkRetryLoop();
            client.checkRepublishedStackTrace();
            client.factory.destroy();
        });
    }

    SimpleMessageListenerContainer listen(String queue, MessageListener listener) {
        var container = new SimpleMessageListenerContainer(factory);
        container.setQueueNames(queue);
        container.setMessageListener(listener);
        container.afterPropertiesSet();
        container.start();
        return container;
    }

    void checkListener() throws Exception {
        var exchange = new TopicExchange("events");
        var queue = new AnonymousQueue();
        admin.declareExchange(exchange);
        admin.declareQueue(queue);
        admin.declareBinding(BindingBuilder.bind(queue).to(exchange).with("user.*"));
        var bodies = new LinkedBlockingQueue<String>();
        var container = listen(queue.getName(), message -> bodies.add(new String(message.getBody())));
        for (int number = 0; number < 600; number++) {
            template.convertAndSend("events", "user.created", "event " + number);
        }
        for (int number = 0; number < 600; number++) {
            Checks.equal(bodies.take(), "event " + number);
        }
        Checks.equal(admin.getQueueInfo(queue.getName()).getConsumerCount(), 1);
        Checks.equal(admin.getQueueInfo("missing"), null);
        container.stop();
    }

    void checkRequestReply() {
        admin.declareQueue(new Queue("upper"));
        var addresses = new LinkedBlockingQueue<String>();
        ReplyingMessageListener<String, String> upper = String::toUpperCase;
        var container = listen("upper", new MessageListenerAdapter(upper) {
            @Override
            protected Object extractMessage(Message message) {
                addresses.add(message.getMessageProperties().getReplyTo());
                return super.extractMessage(message);
            }
        });
        Checks.equal(template.convertSendAndReceive("upper", "hello"), "HELLO");
        // Spring falls back to a temporary queue unless it detects direct reply-to.
        Checks.equal(addresses.remove().startsWith("amq.rabbitmq.reply-to"), true);
        container.stop();
    }

    void checkRetryLoop() throws Exception {
        admin.declareQueue(QueueBuilder.durable("work").deadLetterExchange("").deadLetterRoutingKey("wait").build());
        admin.declareQueue(QueueBuilder.durable("wait").ttl(50).deadLetterExchange("").deadLetterRoutingKey("work").build());
        var attempts = new LinkedBlockingQueue<Message>();
        var container = listen("work", message -> {
            attempts.add(message);
            if (message.getMessageProperties().getXDeathHeader() == null) {
                throw new AmqpRejectAndDontRequeueException("the first attempt fails");
            }
        });
        template.convertAndSend("work", "job");
        while (attempts.size() < 2) {
            Thread.sleep(5);
        }
        attempts.remove();
        var deaths = attempts.remove().getMessageProperties().getXDeathHeader();
        Checks.equal(deaths.stream().map(death -> death.get("reason").toString()).toList().toString(), "[expired, rejected]");
        container.stop();
    }

    /** The recoverer cuts the stack trace so that the headers just fit into a frame. */
    void checkRepublishedStackTrace() {
        admin.declareQueue(new Queue("errors"));
        var cause = new IllegalStateException("deep");
        var frames = new StackTraceElement[5000];
        Arrays.fill(frames, new StackTraceElement("com.example.Service", "call", "Service.java", 1));
        cause.setStackTrace(frames);
        var recoverer = new RepublishMessageRecoverer(template, "", "errors").includeStackTrace(true);
        recoverer.recover(new Message("poison".getBytes()), cause);
        Object trace = template.receive("errors", WAIT_MS).getMessageProperties().getHeader("x-exception-stacktrace");
        Checks.equal(trace.toString().length() > 100_000, true);
    }

    void rounds(String queue, int size) throws Exception {
        factory.setPublisherConfirmType(CachingConnectionFactory.ConfirmType.CORRELATED);
        Set<String> missing = ConcurrentHashMap.newKeySet();
        listen(queue, message -> missing.remove(new String(message.getBody())));
        for (int first = 0; ; first += size) {
            var bodies = new ArrayList<String>();
            for (int number = first; number < first + size; number++) {
                bodies.add(Integer.toString(number));
            }
            missing.addAll(bodies);
            while (!publishBatch(queue, bodies)) {
                Thread.sleep(100);
            }
            while (!missing.isEmpty()) {
                Thread.sleep(5);
            }
            System.out.println("round");
        }
    }

    /** Returns true if the server has confirmed every message. */
    boolean publishBatch(String queue, Iterable<String> bodies) {
        var correlations = new ArrayList<CorrelationData>();
        try {
            // Outside `invoke`, each unconfirmed message would occupy a channel.
            template.invoke(operations -> {
                for (var body : bodies) {
                    var correlation = new CorrelationData();
                    correlations.add(correlation);
                    operations.convertAndSend("", queue, body, correlation);
                }
                return null;
            });
        } catch (AmqpException error) {
            return false;
        }
        return correlations.stream().allMatch(correlation -> correlation.getFuture().join().ack());
    }
}
