"""The databases of an audit: provide them, read them, restore checkpoints, and make writes wait or fail."""

from rmqkit.services.audit.databases.database import Database
from rmqkit.services.audit.databases.facade import Databases
from rmqkit.services.audit.databases.ownership import OwnedDatabases

__all__ = ["Database", "Databases", "OwnedDatabases"]
