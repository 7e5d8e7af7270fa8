"""The web application, and its errors in the form that the specification gives them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException, Request
from fastapi.exceptions import RequestValidationError
from fastapi.middleware.cors import CORSMiddleware
from fastapi.responses import JSONResponse
from flotta import DuplicateError, InvalidArgumentError, RateLimitedError, UnavailableError

from conduit import articles, comments, db, lists, profiles, users


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with db.client:
        yield


app = FastAPI(title="Conduit", lifespan=lifespan)
app.add_middleware(CORSMiddleware, allow_origins=["*"], allow_methods=["*"], allow_headers=["*"])
# /articles/feed must come before /articles/{slug}.
for router in (users.router, profiles.router, lists.router, articles.router, comments.router):
    app.include_router(router, prefix="/api")


def error_response(status: int, *messages: str) -> JSONResponse:
    return JSONResponse({"errors": {"body": messages}}, status)


@app.exception_handler(HTTPException)
async def report_refusal(request: Request, error: HTTPException) -> JSONResponse:
    return error_response(error.status_code, error.detail)


@app.exception_handler(RequestValidationError)
async def report_invalid_fields(request: Request, error: RequestValidationError) -> JSONResponse:
    return error_response(422, *(f"{problem['loc'][-1]}: {problem['msg']}" for problem in error.errors()))


@app.exception_handler(InvalidArgumentError)
async def report_invalid_key(request: Request, error: InvalidArgumentError) -> JSONResponse:
    return error_response(422, str(error))


@app.exception_handler(DuplicateError)
async def report_duplicate(request: Request, error: DuplicateError) -> JSONResponse:
    return error_response(422, f"{error.index} is already taken")


@app.exception_handler(RateLimitedError)
@app.exception_handler(UnavailableError)
async def report_outage(request: Request, error: Exception) -> JSONResponse:
    return error_response(503, "the database is busy or unavailable; try again later")
