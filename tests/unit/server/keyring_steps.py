"""A machine's keyring after each step of one rotation."""

from flotta_server import keyrings
from flotta_server.records import Keyring, NewSecrets

OLD = Keyring(current=keyrings.generate_secrets(with_ca=True))
NEW = NewSecrets(replaces=OLD.current.secrets_id, secrets=keyrings.generate_secrets(with_ca=True))
TRUSTING = keyrings.trust(OLD, NEW)
SWITCHED = keyrings.switch(TRUSTING)
FINISHED = keyrings.finish(SWITCHED)
