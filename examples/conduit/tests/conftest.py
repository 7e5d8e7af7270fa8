import os
import secrets

import pytest
from conduit.migrate import migrate
from fastapi.testclient import TestClient

os.environ["CONDUIT_SECRET"] = secrets.token_hex(32)


@pytest.fixture(scope="session")
def flotta_schema():
    return migrate


@pytest.fixture
def web(flotta_client):
    from conduit.app import app  # needs the secret

    with TestClient(app, base_url="http://testserver/api") as web:
        yield web


def register(web, name):
    """Returns the headers of the new user's requests."""
    user = {"username": name, "email": f"{name}@example.com", "password": "correct horse"}
    token = web.post("/users", json={"user": user}).json()["user"]["token"]
    return {"Authorization": f"Token {token}"}


@pytest.fixture
def ann(web):
    return register(web, "ann")


@pytest.fixture
def bob(web):
    return register(web, "bob")
