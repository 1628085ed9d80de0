"""The programs that use the official SDKs."""

from pathlib import Path

from lib.builds import built_go, built_npm

HERE = Path(__file__).resolve().parent


def go_client() -> Path:
    return built_go("websocket-go", HERE / "go") / "client"


def page_script() -> Path:
    bundle = ["node_modules/.bin/esbuild", "page.js", "--bundle", "--external:crypto", "--outfile=bundle.js"]
    return built_npm("websocket-page", HERE / "page", bundle) / "bundle.js"
