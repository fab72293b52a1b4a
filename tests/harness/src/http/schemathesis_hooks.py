"""Keeps the requests of schemathesis inside the test's cluster and its server running, and names the expected exceptions."""

import os

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData


def with_own_address(value):
    if isinstance(value, dict):
        return {key: with_own_address(item) for key, item in value.items()}
    if isinstance(value, list):
        return [with_own_address(item) for item in value]
    return os.environ["MEMBER_ADDRESS"] if isinstance(value, (str, bytes)) else value


@schemathesis.hook
def before_call(context, case, kwargs):
    # A node connects to the address of a new member, which must not be a random host.
    if case.path == "/v1/members" and case.method.upper() == "POST":
        case.body = with_own_address(case.body)
    # The description says int64, because generators know no uint64. The server accepts that larger range.
    if isinstance(case.body, dict) and str(case.body.get("done_below")) == str(2**63):
        case.body = {**case.body, "done_below": 2**64}
    # Node 1 answers the requests, and would exit after its removal.
    parameters = case.path_parameters or {}
    if case.path == "/v1/members/{id}" and str(parameters.get("id")).lstrip("+0") == "1":
        parameters["id"] = "3"


@schemathesis.hook
def filter_failure(context, failure, case, response):
    if not isinstance(failure, AcceptedNegativeData):
        return True
    # Serde also reads a request's fields from an array, in their order. Released servers accept that, so it must work.
    # The exception is a comparison, where it would trust a node.
    if isinstance(case.body, list) and case.path not in ("/v1/commands", "/v1/queries"):
        return case.path == "/v1/compare" and len(case.body) > 0
    # A batch has the status 200 even if a command is invalid. The result of that command has the error.
    if case.path == "/v1/batches" and response.status_code == 200:
        return not any(it.get("error", {}).get("code") == "invalid" for it in response.json()["results"])
    return True
