//go:build linux

package vm_test

import (
	"context"
	"testing"
)

// An attached unit keeps heddle's DNS when the host replaces its resolv.conf. This also shows that
// the restrictions of heddle.service allow the daemon to restore the mount.
//
//heddle:tier systemd
func TestUnitKeepsResolvConf(t *testing.T) {
	env := systemdCluster(t)
	h := env.hostA
	env.run(h, "cp", "-a", "/etc/resolv.conf", "/etc/resolv.conf.before")
	t.Cleanup(func() {
		if err := h.Run(context.Background(), "sh", "-ec", "mv /etc/resolv.conf.before /etc/resolv.conf; rm -f /run/stub"); err != nil {
			t.Error(err)
		}
	})
	env.startAttachedUnit(h)

	const replace = "replace() { echo nameserver 127.0.0.53 > $1.new; mv $1.new $1; }; "
	const inUnit = "nsenter -m -n -t $(systemctl show -P MainPID page) "
	for _, change := range []string{
		"replace /etc/resolv.conf",
		"replace /run/stub; ln -sf ../run/stub /etc/resolv.conf",
		"replace /run/stub", // systemd has mounted over the link's target
	} {
		env.run(h, "systemctl", "restart", "page")
		env.waitFor("the unit has started", func(ctx context.Context) error {
			return h.Run(ctx, "sh", "-ec", inUnit+"grep heddle /etc/resolv.conf")
		})

		env.run(h, "sh", "-ec", replace+change)
		env.waitFor("the unit resolves names after "+change, func(ctx context.Context) error {
			return h.Run(ctx, "sh", "-ec", inUnit+"getent hosts shop; "+inUnit+"test ! -w /etc/resolv.conf")
		})
		env.run(h, "grep", "-x", "nameserver 127.0.0.53", "/etc/resolv.conf")
	}
}
