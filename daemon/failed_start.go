//go:build linux

package daemon

import (
	"context"
	"log/slog"
	"time"

	"github.com/heddle-net/heddle/overlay/local/unixhttp"
	"github.com/heddle-net/heddle/overlay/plugin/containerengine"
	"github.com/heddle-net/heddle/overlay/plugin/docker"
)

// StartError is the error of a daemon that has failed before it was ready.
type StartError struct{ error }

func (e StartError) Unwrap() error { return e.error }

// refuseTime is long enough that systemd's default start limit is never reached, and that most of Docker's
// attempts find a daemon.
const refuseTime = 5 * time.Second

// RefuseDocker answers Docker's calls with an error for a few seconds, before a daemon that cannot start exits
// and its supervisor tries again. Docker then starts its other containers without delay.
func RefuseDocker(ctx context.Context, socket string, cause error, log *slog.Logger) {
	if socket == "" || !containerengine.IsDockerInstalled() {
		return
	}
	l, err := unixhttp.Listen(socket, "")
	if err != nil {
		return // another daemon serves Docker
	}
	log.Error("failed to start; refusing Docker's requests until the next attempt", "err", cause)

	// systemd would keep the DNS sockets, and with them the containers' queries, for as long as it retries.
	if err := fdStore().RemoveUnclaimed(); err != nil {
		log.Warn("failed to release the previous daemon's DNS sockets", "err", err)
	}
	ctx, cancel := context.WithTimeout(ctx, refuseTime)
	defer cancel()
	if err := unixhttp.ServeGracefully(ctx, l, docker.UnavailableHandler(cause), time.Second, log); err != nil {
		log.Warn("failed to refuse Docker's requests", "err", err)
	}
}
