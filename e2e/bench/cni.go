//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/heddle-net/heddle/e2e/lab"
)

// cni measures ADD and DEL as a runtime sees them, from the plugin's start to its exit.
func (b *bench) cni(ctx context.Context) error {
	cleanup, err := b.attachOnAll(ctx, "cni")
	if err != nil {
		return err
	}
	h := b.c.Host(5)
	if err := h.Run(ctx, "sh", "-ec", clientBinary+
		` cni install --network cni --bin-dir /run/cni --conf-dir /run/cni
		echo '{"cniVersion": "1.1.0", "name": "cni", "network": "cni"}' > /run/cni/input`,
	); err != nil {
		return err
	}
	var adds, dels []float64
	for i := range b.n {
		name := fmt.Sprintf("cni-%d", i)
		if err := h.Run(ctx, "ip", "netns", "add", name); err != nil {
			return err
		}
		add, addErr := callCNI(ctx, h, "ADD", name)
		del, err := callCNI(ctx, h, "DEL", name)
		if err := errors.Join(addErr, err, h.Run(ctx, "ip", "netns", "del", name)); err != nil {
			return err
		}
		adds, dels = append(adds, add), append(dels, del)
	}
	b.add(result{
		Name: "CNI ADD, 6 participants", Unit: "ms", Targets: []target{atMost(median, 40)},
		Note: "new process and namespace each time; the node has a lease",
	}, adds)
	b.add(result{Name: "CNI DEL, 6 participants", Unit: "ms"}, dels)
	return cleanup()
}

// callCNI runs a CNI command for the namespace /run/netns/NAME and returns its duration in
// milliseconds.
func callCNI(ctx context.Context, h *lab.Host, command, name string) (float64, error) {
	input, err := os.Open(h.Path("/run/cni/input"))
	if err != nil {
		return 0, err
	}
	defer input.Close()
	return timed(func() error {
		out, err := h.OutputOf(ctx, lab.Command{
			Args: []string{"/run/cni/heddle-cni"}, Stdin: input, Env: []string{
				"CNI_COMMAND=" + command, "CNI_CONTAINERID=" + name, "CNI_IFNAME=eth0",
				"CNI_NETNS=/run/netns/" + name,
			},
		})
		if err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
}
