//go:build linux

package vm

import (
	"context"
	"errors"
	"fmt"
	"os"
)

// Card is a guest's network card, at a tap with several queues. The first is eth0.
type Card struct{ Tap, MAC string }

// byDHCP is all that a guest is told of its first card.
const byDHCP = "[Match]\nName=eth0\n\n[Network]\nDHCP=yes\n\n[DHCPv4]\nUseMTU=yes\nUseDomains=yes\n"

// NewGuest makes a lab of one machine without heddle, which is off until BootAt.
func NewGuest(ctx context.Context) (*Lab, error) {
	l := &Lab{sw: newSwitch()}
	err := l.prepare(ctx, Config{Hosts: 1, Memory: 512, Bare: true, Files: func(root string) error {
		return os.WriteFile(root+"/etc/systemd/network/10-guest.network", []byte(byDHCP), 0o644)
	}})
	if err != nil {
		return nil, fmt.Errorf("vm: %w", errors.Join(err, l.Close()))
	}
	return l, nil
}

// BootAt is Boot with qemu in the network namespace at a path, and with cards at taps there in
// place of the one at the lab's switch.
func (h *Host) BootAt(ctx context.Context, namespace string, cards ...Card) error {
	h.namespace, h.cards = namespace, cards
	return h.Boot(ctx)
}

// cardArgs are qemu's arguments for the machine's cards.
func (h *Host) cardArgs() (args []string) {
	if len(h.cards) == 0 {
		return []string{
			"-netdev", "socket,id=cable,fd=5",
			"-device", "virtio-net-pci,netdev=cable,mac=" + h.mac(),
		}
	}
	for _, c := range h.cards {
		args = append(args,
			"-netdev",
			fmt.Sprintf("tap,id=%s,ifname=%[1]s,queues=2,script=no,downscript=no", c.Tap),
			"-device", fmt.Sprintf("virtio-net-pci,netdev=%s,mq=on,mac=%s", c.Tap, c.MAC))
	}
	return args
}
