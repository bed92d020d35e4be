package floatingip

import (
	"context"
	"net/netip"
	"time"
)

// Probe returns the MAC of a machine that uses an address, or "" if none answers. It fails if the host is
// not on the address's segment. link is the floating IP's interface, if it has one.
func Probe(ctx context.Context, host Host, a netip.Addr, link string) (inUseBy string, err error) {
	segment, err := host.Locate(a, link)
	if err != nil {
		return "", err
	}
	responder, err := host.Respond(a, segment, func() bool { return false })
	if err != nil {
		return "", err
	}
	defer responder.Close()

	const probes = 4 // no failover waits for them
	for range probes {
		if err := responder.Probe(); err != nil {
			return "", err
		}
		select {
		case <-ctx.Done():
			return "", ctx.Err()
		case <-time.After(probeTime):
		}
		if mac, heard := responder.Conflict(); heard {
			return mac.String(), nil
		}
	}
	return "", nil
}
