import java.io.FileReader;
import java.util.Properties;
import javax.sql.DataSource;
import org.springframework.core.io.FileSystemResource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.init.ResourceDatabasePopulator;
import org.springframework.transaction.support.TransactionTemplate;

public class Shop {
    public static void main(String[] arguments) throws Exception {
        var source = new DriverManagerDataSource(arguments[1]);
        if (arguments[0].equals("start")) {
            runSchema(source);
        } else {
            pay(source);
        }
    }

    /** Spring Boot hands its setting to this class too. */
    static void runSchema(DataSource source) throws Exception {
        var settings = new Properties();
        settings.load(new FileReader("src/main/resources/application.properties"));
        var schema = new ResourceDatabasePopulator(new FileSystemResource("src/main/resources/schema.sql"));
        schema.setSeparator(settings.getProperty("spring.sql.init.separator"));
        schema.execute(source);
    }

    static void pay(DataSource source) {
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
