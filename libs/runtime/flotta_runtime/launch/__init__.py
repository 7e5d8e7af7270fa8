"""What `flotta server`, `flotta dev` and `make up` share to start the services of a machine."""
