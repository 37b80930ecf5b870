import com.rabbitmq.client.ConnectionFactory;
import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import java.util.Objects;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/** Helpers of the two Java programs. */
final class Checks {
    interface Program {
        void run() throws Exception;
    }

    /** Runs a program, and ends the JVM although the client's threads may still run. */
    static void runAndExit(Program program) {
        try {
            program.run();
        } catch (Throwable error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.out.println("done");
        System.exit(0);
    }

    static void equal(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) {
            throw new AssertionError("got " + actual + ", expected " + expected);
        }
    }

    /** Returns a factory with default settings, which trusts only SSL_CERT_FILE if that variable is set. */
    static ConnectionFactory factory(String url) throws Exception {
        var factory = new ConnectionFactory();
        var caFile = System.getenv("SSL_CERT_FILE");
        if (caFile != null) {
            var store = KeyStore.getInstance(KeyStore.getDefaultType());
            store.load(null, null);
            try (var input = new FileInputStream(caFile)) {
                store.setCertificateEntry("ca", CertificateFactory.getInstance("X.509").generateCertificate(input));
            }
            var trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(store);
            var context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            factory.useSslProtocol(context);
            factory.enableHostnameVerification();
        }
        factory.setUri(url);
        return factory;
    }
}
