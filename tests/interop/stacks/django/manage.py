import os
import sys

import django.conf
import django.core.management
from psycopg.conninfo import conninfo_to_dict

options = conninfo_to_dict(os.environ["DATABASE_URL"])
database = {
    "ENGINE": "django.db.backends.postgresql",
    "NAME": options.pop("dbname"),
    "OPTIONS": options,
    "TEST": {"NAME": conninfo_to_dict(os.environ["TEST_DATABASE_URL"])["dbname"]},
}
django.conf.settings.configure(INSTALLED_APPS=["shop"], DATABASES={"default": database})
django.core.management.execute_from_command_line(sys.argv)
