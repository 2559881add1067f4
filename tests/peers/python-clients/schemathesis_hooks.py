"""Additions to Schemathesis, which schemathesis.toml loads."""
import schemathesis


@schemathesis.check
def no_internal_error(_context, response, case):
    """Only the routes of Go IPFS Cluster may respond to a bad request with status 500."""
    if response.status_code == 500 and not case.operation.definition.raw.get("x-go-cluster"):
        raise AssertionError(f"{case.operation.label} responded with status 500")


@schemathesis.hook
def before_call(_context, case, _options):
    """Prevents waits of 10 seconds for a log index that never comes."""
    index = case.query.get("min-index") if isinstance(case.query, dict) else None
    if any(str(value).isdecimal() for value in (index if isinstance(index, list) else [index])):
        case.query["min-index"] = 1
