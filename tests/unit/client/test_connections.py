import socket

from deadletters.common.connections import KEEPALIVES, get_socket_keepalives


def test_keepalives_use_the_option_names_of_macos(monkeypatch):
    for name in ("TCP_KEEPIDLE", "TCP_USER_TIMEOUT"):
        monkeypatch.delattr(socket, name, raising=False)
    monkeypatch.setattr(socket, "TCP_KEEPALIVE", 0x10, raising=False)

    assert get_socket_keepalives() == {
        socket.TCP_KEEPALIVE: KEEPALIVES["keepalives_idle"],
        socket.TCP_KEEPINTVL: KEEPALIVES["keepalives_interval"],
        socket.TCP_KEEPCNT: KEEPALIVES["keepalives_count"],
    }
