"""Instructions, system calls and wake-ups per operation, which do not depend on the speed or load of the machine."""
