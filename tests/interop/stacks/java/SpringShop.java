import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.support.TransactionTemplate;

public class SpringShop {
    public static void main(String[] arguments) {
        var source = new DriverManagerDataSource(arguments[0]);
        var jdbc = new JdbcTemplate(source);
        var payload = System.getenv("PAYLOAD");
        for (int id : new int[] {7, 7, 8}) {
            new TransactionTemplate(new DataSourceTransactionManager(source)).execute(transaction -> {
                // block 2
                if (id == 8) {
                    transaction.setRollbackOnly();
                }
                return null;
            });
        }
    }
}
