import com.rabbitmq.client.AMQP;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.impl.ChannelN;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Proxy;
import java.nio.charset.StandardCharsets;
import java.sql.SQLException;
import java.util.NavigableSet;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import javax.sql.DataSource;

/** This application commits one event, or the given number, and publishes with the method of docs/first-stage.md. */
public class Shop {
    static final String TYPE = "order.paid";
    static final String PAYLOAD = "{\"note\": \"gr\u00f6\u00dfer\"}";

    // block 2

    // block 3

    public static void main(String[] arguments) throws Exception {
        var factory = new ConnectionFactory();
        factory.setUri(System.getenv("AMQP_URL"));
        // Automatic recovery would wrap the channels whose field withSlowConfirms replaces.
        factory.setAutomaticRecoveryEnabled(false);
        try (var broker = factory.newConnection(); var pool = new HikariDataSource()) {
            pool.setJdbcUrl(System.getenv("JDBC_URL"));
            pool.setAutoCommit(false);
            // The pool has fewer connections than the executor has threads.
            pool.setMaximumPoolSize(2);
            if (arguments.length > 0 && arguments[0].equals("reuse")) {
                reuseConnection(broker);
                return;
            }
            if (arguments.length > 0) {
                takeOrders(broker, pool, Integer.parseInt(arguments[0]));
                return;
            }
            // The executor's thread must not keep the program from ending.
            STAGE_1.execute(() -> {});
            var eventId = commitEvent(pool);
            pauseBefore("publish", pool);
            try {
                publish(withSlowConfirms(broker), pausingBeforeMark(pool), eventId, TYPE, PAYLOAD);
            } catch (Exception error) {
                System.out.println("stage 1 failed: " + error);
            }
        }
    }

    /** Commits the events as a service does, and then runs until the test kills it. */
    static void takeOrders(com.rabbitmq.client.Connection broker, DataSource pool, int count) throws Exception {
        for (var order = 0; order < count; order++) {
            var eventId = commitEvent(pool);
            STAGE_1.execute(() -> {
                try {
                    publish(broker, pool, eventId, TYPE, PAYLOAD);
                } catch (Exception error) {
                    System.out.println("stage 1 failed: " + error);
                }
            });
        }
        System.out.println("all committed, and " + ((ThreadPoolExecutor) STAGE_1).getQueue().size() + " queued");
        Thread.currentThread().join();
    }

    /** Publishes an event, and then rolls another one back on the same connection, which Tomcat's pool does not reset. */
    static void reuseConnection(com.rabbitmq.client.Connection broker) throws SQLException {
        var pool = new org.apache.tomcat.jdbc.pool.DataSource();
        pool.setDriverClassName("org.postgresql.Driver");
        pool.setUrl(System.getenv("JDBC_URL"));
        pool.setDefaultAutoCommit(false);
        pool.setInitialSize(1);
        pool.setMaxActive(1);
        var eventId = commitEvent(pool);
        try {
            publish(broker, pool, eventId, TYPE, PAYLOAD);
        } catch (Exception error) {
            System.out.println("stage 1 failed: " + error);
        }
        try (var database = pool.getConnection()) {
            appendEvent(database);
            database.rollback();
        }
    }

    static String commitEvent(DataSource pool) throws SQLException {
        try (var database = pool.getConnection()) {
            var eventId = appendEvent(database);
            database.commit();
            return eventId;
        }
    }

    static String appendEvent(java.sql.Connection database) throws SQLException {
        try (var append = database.prepareStatement("select outbox_append(?, ?)")) {
            append.setString(1, TYPE);
            append.setString(2, PAYLOAD);
            var row = append.executeQuery();
            row.next();
            return row.getString(1);
        }
    }

    /** Waits for an advisory lock that the test holds, if the test has asked for a pause before this step. */
    static void pauseBefore(String step, DataSource pool) throws SQLException {
        if (step.equals(System.getenv("PAUSE_BEFORE"))) {
            try (var database = pool.getConnection()) {
                System.out.println("paused");
                database.createStatement().execute("select pg_advisory_xact_lock(1)");
            }
        }
    }

    /** Wraps the pool, so that the test can stop the recipe before its update without changing its text. */
    static DataSource pausingBeforeMark(DataSource pool) {
        InvocationHandler pausing = (proxy, method, arguments) -> {
            pauseBefore("mark", pool);
            return method.invoke(pool, arguments);
        };
        Class<?>[] interfaces = {DataSource.class};
        return (DataSource) Proxy.newProxyInstance(Shop.class.getClassLoader(), interfaces, pausing);
    }

    /** Wraps the connection, so that each new channel keeps its unconfirmed messages in a SlowSet. */
    static com.rabbitmq.client.Connection withSlowConfirms(com.rabbitmq.client.Connection broker) throws Exception {
        var unconfirmed = ChannelN.class.getDeclaredField("unconfirmedSet");
        unconfirmed.setAccessible(true);
        InvocationHandler slowing = (proxy, method, arguments) -> {
            var result = method.invoke(broker, arguments);
            if (result instanceof ChannelN) {
                unconfirmed.set(result, new SlowSet());
            }
            return result;
        };
        Class<?>[] interfaces = {com.rabbitmq.client.Connection.class};
        return (com.rabbitmq.client.Connection) Proxy.newProxyInstance(Shop.class.getClassLoader(), interfaces, slowing);
    }

    /**
     * The client removes a message from its unconfirmed set before it records a nack, so waitForConfirms reports success
     * if it looks in between. That is rare, and this set makes it happen each time: it wakes the waiter, and then pauses.
     */
    static class SlowSet extends ConcurrentSkipListSet<Long> {
        @Override
        public boolean remove(Object tag) {
            var removed = super.remove(tag);
            synchronized (this) {
                notifyAll();
            }
            LockSupport.parkNanos(TimeUnit.MILLISECONDS.toNanos(200));
            return removed;
        }

        /** The client calls this only to clear the result, after an ack or nack with the flag `multiple`. */
        @Override
        public NavigableSet<Long> headSet(Long end) {
            super.headSet(end).forEach(this::remove);
            return super.headSet(end);
        }
    }
}
