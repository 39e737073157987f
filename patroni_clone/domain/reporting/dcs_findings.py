"""The finding that both the reports and the raft back end can raise."""

from .diagnosis import Effect, Topic

DCS_SERVER_DOWN = Topic("store").warning(
    "dcs_server_down",
    Effect.NONE,
    "the DCS server {server} is unavailable{details}",
    "Start it if it is down, or else check its network, and test it with patronictl doctor CLUSTER. {if_lost}",
    degrades=True,
)
