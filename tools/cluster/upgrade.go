package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/mod/semver"
)

const (
	// backupDir is not that of heddle-backup.timer, whose encrypted files people copy elsewhere.
	backupDir = "/var/lib/heddle-upgrade"

	returnTimeout = 2 * time.Minute
)

// refuseAutolock also fails if it cannot tell. The key stays on the host.
func (in installer) refuseAutolock(ctx context.Context, seed host) error {
	_, err := in.asRoot(ctx, seed.target, "heddle unlock-key --quiet >/dev/null", nil)
	if err == nil {
		return errors.New("the cluster uses autolock, so each manager would stay locked after its restart; upgrade by hand, as in docs/guide/upgrading.md")
	}
	if !strings.Contains(err.Error(), "autolock is not enabled") {
		return fmt.Errorf("%s: failed to check for autolock: %w", seed.target, err)
	}
	return nil
}

// outdated returns the hosts that do not run a version yet, and refuses a downgrade.
func outdated(hosts []host, version string) (behind []host, err error) {
	for _, h := range hosts {
		if semver.Compare(h.Version, version) > 0 {
			return nil, fmt.Errorf("%s runs %s, which is newer than this checkout's %s; update the checkout, or downgrade by hand", h.target, h.Version, version)
		}
		if h.Version != version {
			behind = append(behind, h)
		}
	}
	return behind, nil
}

func (in installer) rollingUpgrade(ctx context.Context, p plan, r release) error {
	if len(p.upgrades) == 0 {
		return nil
	}

	// Without autolock, that disk already has the same keys in the clear.
	file := backupDir + "/" + time.Now().UTC().Format("20060102T150405Z") + ".backup"
	if _, err := in.asRoot(ctx, p.seed.target, "umask 077; mkdir -p "+backupDir+"; heddle backup --plain "+file, nil); err != nil {
		return fmt.Errorf("%s: the backup failed, so no node was upgraded: %w", p.seed.target, err)
	}
	in.say("%s: saved a backup as %s; it is not encrypted, so delete it when you no longer need it", p.seed.target, file)

	for _, h := range p.upgrades {
		// Another manager may have failed during the build.
		if err := in.awaitReady(ctx, h, h.Version); err != nil {
			return fmt.Errorf("the upgrade stopped before %s: %w", h.target, err)
		}
		if err := in.install(ctx, h, r); err != nil {
			return err
		}
		if err := in.awaitReady(ctx, h, r.version); err != nil {
			return fmt.Errorf("%s did not return, so the upgrade stopped; see `journalctl -u heddle` there: %w", h.target, err)
		}
	}
	return nil
}

func (in installer) awaitReady(ctx context.Context, h host, version string) error {
	deadline := time.Now().Add(returnTimeout)
	for {
		err := in.checkReady(ctx, h, version)
		if err == nil || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(time.Second)
	}
}

// checkReady asks the managers, through h, whether they see it with a version, and all have a vote.
func (in installer) checkReady(ctx context.Context, h host, version string) error {
	var nodes []node
	if err := in.query(ctx, h, "heddle node ls", &nodes); err != nil {
		return err
	}
	if self, _ := findNode(nodes, h.Name); self.Version != version {
		return fmt.Errorf("the managers see the version %q instead of %s", self.Version, version)
	}
	for _, n := range nodes {
		if matters := n.Role == manager || n.Name == h.Name; matters && !n.isUp() {
			return fmt.Errorf("the %s %s is not ready", n.Role, n.Name)
		}
	}
	return nil
}
