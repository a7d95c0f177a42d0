import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.ConnectionFactory;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.concurrent.atomic.AtomicBoolean;

/** This application commits one event, and publishes it with the method of docs/first-stage.md. */
public class Shop {
    static final String TYPE = "order.paid";
    static final String PAYLOAD = "{\"note\": \"gr\u00f6\u00dfer\"}";

    // block 2

    public static void main(String[] arguments) throws Exception {
        var factory = new ConnectionFactory();
        factory.setUri(System.getenv("AMQP_URL"));
        try (var broker = factory.newConnection();
                var database = DriverManager.getConnection(System.getenv("JDBC_URL"))) {
            database.setAutoCommit(false);
            var eventId = append(database);
            database.commit();
            database.setAutoCommit(true);

            pauseBefore("publish", database);
            try {
                publish(broker, pausingBeforeMark(database), eventId, TYPE, PAYLOAD);
            } catch (Exception error) {
                System.out.println("stage 1 failed: " + error);
            }
        }
    }

    static String append(Connection database) throws SQLException {
        try (var append = database.prepareStatement("select outbox_append(?, ?)")) {
            append.setString(1, TYPE);
            append.setString(2, PAYLOAD);
            var row = append.executeQuery();
            row.next();
            return row.getString(1);
        }
    }

    /** Waits for an advisory lock that the test holds, if the test has asked for a pause before this step. */
    static void pauseBefore(String step, Connection database) throws SQLException {
        if (step.equals(System.getenv("PAUSE_BEFORE"))) {
            System.out.println("paused");
            database.createStatement().execute("select pg_advisory_xact_lock(1)");
        }
    }

    /** Wraps the connection, so that the test can stop the recipe before its update without changing its text. */
    static Connection pausingBeforeMark(Connection database) {
        InvocationHandler pausing = (proxy, method, arguments) -> {
            pauseBefore("mark", database);
            return method.invoke(database, arguments);
        };
        Class<?>[] interfaces = {Connection.class};
        return (Connection) Proxy.newProxyInstance(Shop.class.getClassLoader(), interfaces, pausing);
    }
}
