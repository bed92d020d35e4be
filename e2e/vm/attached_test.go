//go:build linux

package vm_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/vm"
)

// unit creates and starts page.service as described in docs/guide/containers-and-units.md. The unit
// serves "a-unit" on the common network under the alias shop, and is removed when the test ends.
func (w world) unit(h *vm.Host) {
	w.t.Helper()
	w.ok(h, "sh", "-ec", `mkdir -p /etc/heddle/attach /etc/systemd/system/page.service.d
		echo 'FLAGS=--network `+network+` --alias shop' > /etc/heddle/attach/page
		ln -s /usr/local/share/heddle/attached.conf /etc/systemd/system/page.service.d/heddle.conf
		printf '%s\n' '[Service]' 'ExecStart=`+strings.Join(program("serve", "-text", "a-unit"), " ")+`' '[Install]' 'WantedBy=multi-user.target' > /etc/systemd/system/page.service
		systemctl daemon-reload
		systemctl enable --now page`)
	w.t.Cleanup(func() {
		ctx := context.Background()
		if w.t.Failed() {
			said, _ := h.Output(ctx, "journalctl", "-u", "heddle-attach@page", "-u", "page", "-n", "30", "--no-pager")
			w.t.Log(said)
		}
		if err := h.Run(ctx, "sh", "-ec", "systemctl disable --now page; rm -r /etc/heddle/attach /etc/systemd/system/page.service*; systemctl daemon-reload"); err != nil {
			w.t.Error(err)
		}
	})
}

// serves waits until a workload reaches the unit by its alias.
func (w world) serves(h *vm.Host, to string) {
	w.t.Helper()
	w.soon(time.Minute, "the unit answers by its alias", func(ctx context.Context) error {
		said, err := h.Output(ctx, in(to, "fetch", "http://shop/")...)
		if err == nil && !strings.HasPrefix(said, "a-unit") {
			err = fmt.Errorf("got %q", said)
		}
		return err
	})
}

// A user's unit runs in a namespace that heddle attached before the unit started. It is reachable
// by name and resolves other names. A restart keeps its endpoint, and stopping it detaches it.
func TestAttachedSystemdUnit(t *testing.T) {
	w := common(t)
	b := w.attach(w.two, "b")
	w.unit(w.one)
	w.serves(w.two, "b")
	first := w.endpoint(w.one, "page")
	inside := append([]string{"nsenter", "-m", "-n", "-t", w.ok(w.one, "systemctl", "show", "-P", "MainPID", "page")}, program("ask", "b")...)
	if said := w.ok(w.one, inside...); !strings.Contains(said, b.IPv4.Addr().String()) {
		t.Errorf("the unit resolved b to %q", said)
	}
	w.ok(w.one, "systemctl", "restart", "page")
	w.serves(w.two, "b")
	if again := w.endpoint(w.one, "page"); again != first {
		t.Errorf("the unit's endpoint changed from %+v to %+v", first, again)
	}
	w.ok(w.one, "systemctl", "stop", "page")
	w.soon(time.Minute, "the unit is detached", func(ctx context.Context) error {
		said, err := w.one.Output(ctx, "heddle", "endpoint", "ls", "--local", "-q")
		if err == nil && strings.TrimSpace(said) != "" {
			err = fmt.Errorf("leftover endpoint %s", said)
		}
		return err
	})
}
