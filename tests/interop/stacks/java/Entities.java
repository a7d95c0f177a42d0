import java.util.ArrayList;
import java.util.Map;
import javax.persistence.Persistence;

public class Entities {
    public static void main(String[] arguments) {
        var factory = Persistence.createEntityManagerFactory("shop", Map.of("javax.persistence.jdbc.url", arguments[0]));
        var em = factory.createEntityManager();
        var events = new ArrayList<OutboxEvent>();
        em.getTransaction().begin();
        for (int number = 0; number < 10; number++) {
            var event = new OutboxEvent();
            event.eventType = "order.paid";
            event.orderingKey = "order-7";
            event.payload = String.valueOf(number);
            // block 5
            events.add(event);
        }
        em.flush();
        em.createNativeQuery("select 1 from before_commit()").getSingleResult();
        em.getTransaction().commit();

        // A writer may read only the ids, so this query stands in for a refresh. It throws if it finds no row.
        for (var event : events) {
            em.createQuery("select e.eventId from OutboxEvent e where e = :event").setParameter("event", event).getSingleResult();
        }
        factory.close();
    }
}
