import java.io.IOException;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.annotation.AnnotationTransactionAttributeSource;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.interceptor.TransactionInterceptor;

public class SpringShop {
    public interface Payments {
        void pay(int id) throws IOException;
    }

    static class Orders implements Payments {
        JdbcTemplate jdbc;
        boolean jsonFails;

        // block 2

        String toJson(int id) throws IOException {
            if (jsonFails) {
                throw new IOException("cannot serialize order " + id);
            }
            return System.getenv("PAYLOAD");
        }
    }

    public static void main(String[] arguments) throws IOException {
        var source = new DriverManagerDataSource(arguments[0]);
        var transactions = new DataSourceTransactionManager(source);
        var orders = new Orders();
        orders.jdbc = new JdbcTemplate(source);
        // An application context would put this proxy around the bean, to apply its @Transactional.
        var factory = new ProxyFactory(orders);
        factory.addAdvice(new TransactionInterceptor(transactions, new AnnotationTransactionAttributeSource()));
        var payments = (Payments) factory.getProxy();

        payments.pay(7);
        payments.pay(7);

        var outer = transactions.getTransaction(null);
        payments.pay(8);
        transactions.rollback(outer);

        orders.jsonFails = true;
        try {
            payments.pay(8);
        } catch (IOException expected) {
            // The test checks that this checked exception has left order 8 unpaid.
        }
    }
}
