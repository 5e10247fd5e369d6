"""The databases of an audit: provide them, read them, restore checkpoints, and make writes wait or fail."""

from rmqkit.audit.databases.database import Database
from rmqkit.audit.databases.facade import Databases
from rmqkit.audit.databases.ownership import OwnedDatabases

__all__ = ["Database", "Databases", "OwnedDatabases"]
