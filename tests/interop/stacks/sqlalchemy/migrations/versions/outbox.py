from pathlib import Path

from alembic import op

revision = "outbox"
down_revision = None


# block 1
