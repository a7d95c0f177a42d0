import java.util.Map;
import javax.persistence.Persistence;

public class JpaShop {
    public static void main(String[] arguments) {
        var factory = Persistence.createEntityManagerFactory("shop", Map.of("javax.persistence.jdbc.url", arguments[0]));
        var payload = System.getenv("PAYLOAD");
        for (int id : new int[] {7, 7, 8}) {
            var em = factory.createEntityManager();
            em.getTransaction().begin();
            // block 3
            if (id == 8) {
                em.getTransaction().rollback();
            } else {
                em.getTransaction().commit();
            }
            em.close();
        }
        factory.close();
    }
}
