"""The released table of endpoints and the released handlers, which included the upgrade."""

from __future__ import annotations

from ..features.upgrade import rest
from ..rest.handlers import Handlers
from ..rest.http import HttpRequest, Response, json_response
from ..rest.openapi import description
from ..rest.routes import endpoints, routes

ENDPOINTS = endpoints(rest.ENDPOINTS)
ROUTES = routes(rest.ENDPOINTS)
DESCRIPTION = json_response(200, description(ENDPOINTS))


def upgrade(self: Handlers, request: HttpRequest) -> Response:
    return rest.post_upgrade(self, request)


def upgrade_key(self: Handlers, request: HttpRequest) -> Response:
    return rest.get_upgrade(self, request)
