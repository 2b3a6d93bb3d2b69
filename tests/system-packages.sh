#!/bin/sh
# Report the programs that some tests need but pip cannot install. With "install", install them with apt-get as root.
set -eu
PATH="$PATH:/usr/sbin"

missing=""
need() { command -v "$1" >/dev/null || missing="$missing $2"; }
command -v chromium-headless-shell >/dev/null || need chromium chromium
need rabbitmq-server rabbitmq-server
need pgbouncer pgbouncer
need nginx nginx
need systemd-analyze systemd
need promtool prometheus
need curl curl
need jq jq
need xgettext gettext
if [ "$(uname)" = Linux ]; then
  need ip iproute2
  need nft nftables
fi
[ -n "$missing" ] || exit 0

if [ "${1:-}" != install ]; then
  echo "Not installed, so the tests that need them are skipped:$missing" >&2
  echo "On Debian, install them with: sudo make system-packages" >&2
  exit 0
fi
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
  echo "This needs root and apt-get. Install these packages yourself:$missing" >&2
  exit 1
fi

# The tests start their own servers, so prevent apt from starting system-wide ones now.
policy=/usr/sbin/policy-rc.d
if [ ! -e "$policy" ]; then
  trap 'rm "$policy"' EXIT
  printf '#!/bin/sh\nexit 101\n' >"$policy"
  chmod +x "$policy"
fi
case $missing in *chromium*) missing="$missing chromium-headless-shell" ;; esac  # Starts faster than Chromium.
echo "Installing$missing ..."
apt-get update -qq
# shellcheck disable=SC2086 # one argument per package
DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing >/dev/null
