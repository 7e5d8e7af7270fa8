"""Creates the tables and indexes. Run it once for each deployment, before the new version starts."""

from flotta import Client, IndexField

from conduit.db import Article, Favorite, Tag, User


def migrate(client: Client) -> None:
    for name in ("users", "tags"):
        client.create_table(name, exist_ok=True)
    for name in ("articles", "slugs"):
        client.create_table(name, grow=True, exist_ok=True)
    for name in ("follows", "favorites", "comments"):
        client.create_table(name, grow=True, tags=True, exist_ok=True)
    client.create_table("queues", tags=True, exist_ok=True)

    users = client.table("users", User)
    for field in ("username", "email"):
        users.create_index(field, [IndexField(field, ignore_case=True)], unique=True, exist_ok=True)

    articles = client.table("articles", Article)
    articles.create_index("by_date", ["created"], exist_ok=True)
    articles.create_index("by_author", ["author_id", "created"], exist_ok=True)
    articles.create_index("by_tag", ["tags", "created"], exist_ok=True)

    favorites = client.table("favorites", Favorite)
    favorites.create_index("by_user", ["user_id", "article_created"], exist_ok=True)

    client.table("tags", Tag).create_index("by_use", ["articles"], exist_ok=True)


if __name__ == "__main__":
    with Client() as client:
        migrate(client)
