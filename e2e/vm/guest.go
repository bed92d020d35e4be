//go:build linux

package vm

import (
	"context"
	"errors"
	"fmt"
	"os"
)

// NIC is a guest's NIC, backed by a multiqueue tap. The first one is eth0.
type NIC struct{ Tap, MAC string }

// dhcpConfig is the guest's entire configuration for its first NIC.
const dhcpConfig = "[Match]\nName=eth0\n\n[Network]\nDHCP=yes\n\n[DHCPv4]\nUseMTU=yes\nUseDomains=yes\n"

// NewGuest returns a lab with one VM without heddle. The VM stays off until BootInNetns is called.
func NewGuest(ctx context.Context) (*Lab, error) {
	l := &Lab{sw: newSwitch()}
	err := l.prepare(ctx, Config{Hosts: 1, Memory: 512, Bare: true, Files: func(root string) error {
		return os.WriteFile(root+"/etc/systemd/network/10-guest.network", []byte(dhcpConfig), 0o644)
	}})
	if err != nil {
		return nil, fmt.Errorf("vm: %w", errors.Join(err, l.Close()))
	}
	return l, nil
}

// BootInNetns is like Boot, but runs qemu in the network namespace at the given path, and connects
// the NICs to taps there instead of the lab's switch.
func (h *Host) BootInNetns(ctx context.Context, namespace string, nics ...NIC) error {
	h.namespace, h.nics = namespace, nics
	return h.Boot(ctx)
}

// nicArgs returns qemu's arguments for the VM's NICs.
func (h *Host) nicArgs() (args []string) {
	if len(h.nics) == 0 {
		return []string{
			"-netdev", "socket,id=cable,fd=5",
			"-device", "virtio-net-pci,netdev=cable,mac=" + h.mac(),
		}
	}
	for _, c := range h.nics {
		args = append(args,
			"-netdev",
			fmt.Sprintf("tap,id=%s,ifname=%[1]s,queues=2,script=no,downscript=no", c.Tap),
			"-device", fmt.Sprintf("virtio-net-pci,netdev=%s,mq=on,mac=%s", c.Tap, c.MAC))
	}
	return args
}
