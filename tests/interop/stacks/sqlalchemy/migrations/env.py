from alembic import context

import database
import models


def migrate(session):
    context.configure(
        connection=session.connection(),
        target_metadata=models.Base.metadata,
        # block 2
    )
    context.run_migrations()
    session.commit()


database.with_session(migrate)
