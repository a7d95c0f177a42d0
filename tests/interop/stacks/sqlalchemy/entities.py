from sqlalchemy import text

import database
from models import OutboxEvent


def save(session):
    events = [OutboxEvent(event_type="order.paid", ordering_key="order-7", payload=str(number)) for number in range(10)]
    session.add_all(events)
    session.flush()
    event_ids = [event.event_id for event in events]
    session.execute(text("select before_commit()"))
    session.commit()
    # The commit has expired the entities, so this reloads each of them.
    assert [event.event_id for event in events] == event_ids


database.with_session(save)
