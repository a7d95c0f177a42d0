import java.util.UUID;
import javax.persistence.*;

// block 4
