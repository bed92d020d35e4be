//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/lab"
)

// buildPackages builds this tree's release packages for this architecture into dir.
func buildPackages(ctx context.Context, dir string) error {
	bin, err := cluster.Bin()
	if err != nil {
		return err
	}
	c := exec.CommandContext(ctx, filepath.Join(bin, "packages"), "-out", dir,
		"-platforms", "linux/"+runtime.GOARCH)
	c.Dir = filepath.Dir(bin)
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("failed to build packages: %w: %s", err, out)
	}
	return nil
}

// installLine returns the README's command for installing and joining a new host. The manager also
// serves the release.
func installLine(manager, token string) []string {
	return []string{
		"env", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", "HEDDLE_RELEASES=http://" + manager + ":8000",
		"sh", "-ec", `get="wget -q -O -"
		! command -v curl >/dev/null || get="curl -fsSL"
		$get "$HEDDLE_RELEASES/install.sh" | sh -s -- heddle join "$1" --token "$2"`,
		"sh", manager, token,
	}
}

// fakeInitScript fakes an init system for a host without systemd. It also disables the man-db
// index, which dpkg would otherwise spend seconds rebuilding on each install.
const fakeInitScript = `
rm -f /var/lib/man-db/auto-update
mkdir /run/usr /run/usr/upper /run/usr/work
mount -t overlay overlay -o lowerdir=/usr,upperdir=/run/usr/upper,workdir=/run/usr/work /usr
cat >/usr/bin/rc-service <<'END'
#!/bin/sh
case "$*" in
*restart) setsid /usr/bin/heddle daemon </dev/null >/run/heddle.log 2>&1 & echo $! >/run/heddle.pid ;;
*stop) kill "$(cat /run/heddle.pid)" ;;
esac
END
printf '#!/bin/sh\n' >/usr/bin/rc-update
chmod 755 /usr/bin/rc-service /usr/bin/rc-update`

// install measures the time from running the install command on a new host until the node is ready.
func (b *bench) install(ctx context.Context) (err error) {
	manager, spare := b.c.Host(1), b.c.Spare()[0]
	release, err := os.MkdirTemp("", "heddle-release-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(release)
	if err := buildPackages(ctx, release); err != nil {
		return err
	}
	stop, err := serveDir(manager, release)
	if err != nil {
		return err
	}
	defer stop()
	if err := spare.StopDaemon(); err != nil {
		return err
	}
	if err := spare.Run(ctx, "sh", "-ec", fakeInitScript); err != nil {
		return err
	}
	token, err := b.c.Do(ctx, manager, "token", "create", "worker", "-q")
	if err != nil {
		return err
	}
	s, err := repeat(max(3, b.n/20), func(int) (float64, error) {
		took, err := timed(func() error {
			err := spare.Run(ctx, installLine(manager.Addr().String(), token)...)
			if err != nil {
				return err
			}
			return awaitNodeReady(ctx, manager.Output, spare.Name())
		})
		return took / 1000, errors.Join(err, spare.Run(ctx, "dpkg", "-P", "heddle"))
	})
	b.add(result{
		Name: "install command → new node ready", Unit: "s",
		Targets: []target{atMost(median, 5)},
		Note:    "includes download, package installation and join; excludes the man-db update",
	}, s)
	return err
}

// serveDir serves a directory over HTTP from a host.
func serveDir(h *lab.Host, dir string) (stop func(), err error) {
	var l net.Listener
	err = lab.InNetNS(h.Path("/proc/1/ns/net"), func() (err error) {
		l, err = net.Listen("tcp", h.Addr().String()+":8000")
		return err
	})
	if err != nil {
		return nil, err
	}
	s := &http.Server{Handler: http.FileServer(http.Dir(dir))}
	go func() { _ = s.Serve(l) }()
	return func() { _ = s.Close() }, nil
}

// awaitNodeReady waits until a manager lists a node as ready.
func awaitNodeReady(
	ctx context.Context, run func(context.Context, ...string) (string, error), name string,
) error {
	return cluster.Eventually(ctx, time.Minute, func(ctx context.Context) error {
		output, err := run(ctx, "heddle", "node", "ls", "--format", "{{.Name}} {{.Status}}")
		if err == nil && !strings.Contains(output, name+" ready\n") {
			err = fmt.Errorf("%s is not ready:\n%s", name, output)
		}
		return err
	})
}
