"""How request bodies are read."""

from harness import Transcript

from .consuming import case


@case("api/keys-in-any-case", ("single",))
def _(t: Transcript) -> None:
    t.api("STREAM.CREATE.JK", {"Name": "JK", "ALLOW_DIRECT": True, "Pedantic": False, "Metadata": {"Name": "Kept"}})
    t.fill("JK", 3)
    t.api("CONSUMER.CREATE.JK.c", {"Stream_Name": "JK", "Config": {"Durable_Name": "c", "Ack_Policy": "explicit"}})
    first, _ = t.pull("JK", "c", {"Batch": 2, "No_Wait": True}, most=2)
    t.ack(first, '-NAK {"Delay":60000000000}')
    t.pull("JK", "c", {"BATCH": 1}, most=1)
    t.ask("$JS.API.DIRECT.GET.JK", '{"Seq":2}')
    t.api("STREAM.MSG.GET.JK", {"Last_By_Subj": "JK"})
    t.api("STREAM.PURGE.JK", {"Keep": 1})
    error = t.api("STREAM.UPDATE.JK", {"name": "JK", "max_age": "1h"})["error"]
    t.check("a type error names its field", "max_age" in error["description"])
