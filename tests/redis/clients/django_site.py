"""A Django site with the built-in Redis cache, cached pages and sessions.

    django_site.py fill|clear REDIS_URL

`fill` leaves the key "motto", a page and a session, and expects "visits" to be 41. `clear` calls cache.clear().
"""
import io
import sys

from django.conf import settings

settings.configure(
    SECRET_KEY="test", ALLOWED_HOSTS=["site"], ROOT_URLCONF=__name__, USE_TZ=True, TIME_ZONE="Europe/Berlin", USE_I18N=False,
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": sys.argv[2]}})

from django.core.cache import cache  # noqa: E402
from django.core.wsgi import get_wsgi_application  # noqa: E402
from django.http import HttpResponse  # noqa: E402
from django.urls import path  # noqa: E402
from django.views.decorators.cache import cache_page  # noqa: E402

renderings = []


@cache_page(1000)
def page(request):
    renderings.append(request)
    return HttpResponse("the cached page")


def count(request):
    request.session["count"] = request.session.get("count", 0) + 1
    return HttpResponse(str(request.session["count"]))


urlpatterns = [path("page", page), path("count", count)]
application = get_wsgi_application()


def get(url, cookie=""):
    response = application({"REQUEST_METHOD": "GET", "PATH_INFO": url, "HTTP_HOST": "site", "HTTP_COOKIE": cookie,
                            "wsgi.input": io.BytesIO(), "wsgi.url_scheme": "http"}, lambda *_: None)
    assert response.status_code == 200, response
    return response


def fill():
    assert cache.incr("visits") == 42
    cache.set("motto", "for perfectionists", 1000)
    assert not cache.add("motto", "other")
    assert cache.get("motto") == "for perfectionists"
    assert cache.touch("motto", 2000) and not cache.touch("missing")
    many = {"a": {"nested": [1, 2]}, "a/b": None, "https://site//x": b"\0\xff"}
    assert cache.set_many(many, 1000) == []
    assert cache.get_many([*many, "missing"]) == many
    cache.delete_many(many)
    assert not cache.has_key("a")  # noqa: W601

    assert get("/page").content == get("/page").content == b"the cached page"
    assert len(renderings) == 1
    cookie = "sessionid=" + get("/count").cookies["sessionid"].value
    assert get("/count", cookie).content == b"2"


{"fill": fill, "clear": cache.clear}[sys.argv[1]]()
