"""Keys and values that a text protocol would corrupt."""

UNUSUAL_ROWS = [
    (b"newline\n", b"a\nSET other x\n"),
    (b"empty", b""),
    (b"\x00", b"\x00\x00"),
    (b"\xff\xfe", b"\xff\x00\xfe\n"),
    (b"\xfe\xff", b"not the same key"),
    (b"key with spaces", b" "),
    (b"k" * 1024, b"long key"),
    ("ключ".encode(), "значение".encode()),
]
