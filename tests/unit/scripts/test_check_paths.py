"""The lint check for checks of paths that hide I/O errors."""

import pytest

from scripts.lint.check_paths import find_errors


@pytest.mark.parametrize(
    ("source", "is_banned"),
    [
        ("(folder / name).exists()", True),
        ("file.is_dir(follow_symlinks=False)", True),
        ("filter(Path.is_file, files)", True),
        ("os.path.isdir(folder)", True),
        ("from os.path import join, lexists", True),
        ("path_checks.exists(path)  # not path.exists()", False),
        ("os.path.isabs(path)", False),
    ],
)
def test_check_that_hides_errors_is_reported(tmp_path, source, is_banned):
    (tmp_path / "libs").mkdir()
    (tmp_path / "libs/other.py").write_text(source)
    places = [error.partition(": ")[0] for error in find_errors(tmp_path)]
    assert places == (["libs/other.py:1"] if is_banned else [])
