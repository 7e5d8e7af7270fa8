"""Finds the public calls of the SDK, and runs one. The async classes have the same source."""

import enum
import inspect

import flotta
import flotta.hooks
import flotta.testing
from flotta import primatomic

from scripts.api_pages import SDK
from tests.harness.queues.registrations import no_registrations
from tests.integration.arguments.argument_table import USES
from tests.integration.arguments.effects import Effect

RESULTS = (SDK.given | {"Index", "IndexInfo"}) - {"Schedule"}  # classes that programs do not construct


def sdk_calls():
    """Each public function, constructor and method that has arguments, by name. A client's are those it adds."""
    calls = {}
    for module in (flotta, primatomic, flotta.hooks, flotta.testing):
        prefix = f"{module.__name__}.".removeprefix("flotta.")
        for name in module.__all__:
            value = getattr(module, name)
            if name.startswith("Async") or inspect.iscoroutinefunction(value):
                continue
            if inspect.isfunction(value):
                calls[prefix + name] = value
            elif inspect.isclass(value) and not issubclass(value, BaseException | enum.Enum):
                calls |= class_calls(prefix + name, value)
    return {name: parameters for name, call in calls.items() if (parameters := parameters_of(call))}


def class_calls(name, kind):
    calls = {} if kind.__name__ in RESULTS else {f"new {name}" if kind.__name__ == "Client" else name: kind}
    for member, value in inspect.getmembers(kind, inspect.isroutine):
        is_inherited = kind is flotta.Client and value is getattr(flotta.Table, member, None)
        if not member.startswith("_") and not is_inherited and not inspect.ismethoddescriptor(value):
            calls[f"{name}.{member}"] = value
    return calls


def parameters_of(call):
    return [parameter for name, parameter in inspect.signature(call).parameters.items() if name != "self"]


def shown_by(result):
    """Reads what a lazy result, or a handle, gives access to."""
    if isinstance(result, flotta.Scan | flotta.JobScan):
        return list(result)
    if isinstance(result, flotta.Watch):
        with result:
            return result.next(20_000)
    if isinstance(result, flotta.Live):
        with result:
            return dict(result)
    if isinstance(result, flotta.Table | flotta.Transaction):
        return list(result.scan())
    if isinstance(result, flotta.Queue):
        return result.peek()
    return result


def run_sdk_call(site, name, parameters, given):
    def call(target, **made):
        values = made | given
        positional = []
        for parameter in parameters:
            if parameter.kind is parameter.VAR_POSITIONAL:
                positional += values.pop(parameter.name, [])
            elif parameter.kind is not parameter.KEYWORD_ONLY:
                positional.append(values.pop(parameter.name, parameter.default))
        result = getattr(target, name.removeprefix("new ").rpartition(".")[2])(*positional, **values)
        if name == "Snapshot.table":
            return list(result.scan())
        if isinstance(result, flotta.Snapshot):
            with result:
                return list(result.scan())
        return result if isinstance(result, flotta.Client) else shown_by(result)

    use = USES.get(name) or USES[name.rpartition(".")[0]]
    effect = Effect()
    try:
        with no_registrations():
            result = use(site, call)
    except (flotta.FlottaError, primatomic.PrimatomicError, TypeError, AttributeError) as error:
        effect.failure = repr(error)
    else:
        effect.add_output(repr(result))
        if name.endswith(".count"):
            effect.amounts["counts"] = result if isinstance(result, int) else result.results[0]
    site.undo(effect, with_namespace=name.startswith("primatomic"))
    return effect
