//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/e2e/lab"
)

// preflight tests the kernel features that heddle needs on a temporary host. Its error has one line for
// each that is missing, or is errNoNamespaces. Policies are optional.
func preflight(ctx context.Context, dir string) (supportsPolicies bool, _ error) {
	l, err := lab.New(ctx, "preflight", lab.Config{Dir: dir})
	if errors.Is(err, os.ErrPermission) {
		return false, fmt.Errorf("%w (%w)", errNoNamespaces, err)
	}
	if err != nil {
		return false, err
	}
	defer l.Close()
	var missing []error
	for _, try := range []struct {
		what string
		args []string
	}{
		{"vxlan", []string{"type", "vxlan", "id", "1", "dstport", "4789", "nolearning"}},
		{"bridge", []string{"type", "bridge"}},
		{"veth", []string{"type", "veth", "peer", "name", "try1"}},
	} {
		if err := l.Host(1).Run(
			ctx, append([]string{"ip", "link", "add", "try0"}, try.args...)...,
		); err != nil {
			missing = append(missing,
				fmt.Errorf("cannot create a %s device; load or build the kernel module %s (%w)",
					try.what, try.what, err))
			continue
		}
		if err := l.Host(1).Run(ctx, "ip", "link", "del", "try0"); err != nil {
			missing = append(missing, err)
		}
	}

	supports := func(family byte) error {
		return lab.InNetNS(l.Host(1).Path("/proc/1/ns/net"), func() error { return createChain(family) })
	}
	if err := supports(unix.NFPROTO_IPV4); err != nil {
		missing = append(missing,
			fmt.Errorf("nftables is not available; load or build the kernel module nf_tables (%w)", err))
	}
	return supports(unix.NFPROTO_BRIDGE) == nil, errors.Join(missing...)
}
