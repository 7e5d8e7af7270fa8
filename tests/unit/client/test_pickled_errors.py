"""Errors and warnings cross releases as pickles, in task results, process pools and caches."""

import copy
import io
import pickle

import pytest
from flotta import Effect, ErrorReason, FlottaError, FlottaWarning, RewriteError, WarningCode, errors

ERROR_CLASSES = [kind for kind in vars(errors).values() if isinstance(kind, type) and issubclass(kind, FlottaError)]
ENUMS = {kind.__name__ for kind in (Effect, ErrorReason, WarningCode)}


class EarlierRelease(pickle.Unpickler):
    """An unpickler without the enums of codes, as in 0.9.0."""

    def find_class(self, module, name):
        if name in ENUMS:
            raise ModuleNotFoundError(module)
        return super().find_class(module, name)


def copies_of(exception):
    data = pickle.dumps(exception)
    return [EarlierRelease(io.BytesIO(data)).load(), copy.copy(exception), copy.deepcopy(exception)]


@pytest.mark.parametrize("kind", ERROR_CLASSES)
def test_error_keeps_its_codes_without_naming_their_enums(kind):
    error = kind("refused")
    error.reason = ErrorReason.READ_ONLY
    error.effect = Effect.PARTIAL
    error.add_note("a note")
    for restored in copies_of(error):
        assert (type(restored), restored.args, vars(restored)) == (kind, error.args, vars(error))
        assert restored.reason is ErrorReason.READ_ONLY
        assert restored.effect is Effect.PARTIAL
    assert error.effect is Effect.PARTIAL


def test_errors_inside_an_error():
    error = RewriteError("failed", failures={b"key": FlottaError("too long", reason=ErrorReason.TOO_LONG)})
    for restored in copies_of(error):
        assert restored.failures[b"key"].reason is ErrorReason.TOO_LONG


def test_warning_keeps_its_code():
    warning = FlottaWarning("doubtful", code=WarningCode.IGNORED_OPTION)
    for restored in copies_of(warning):
        assert str(restored) == str(warning)
        assert restored.code is WarningCode.IGNORED_OPTION


def test_code_of_a_later_release_stays_a_string():
    for restored in copies_of(FlottaError("refused", reason="NOT_INVENTED_YET")):
        assert restored.reason == "NOT_INVENTED_YET"
