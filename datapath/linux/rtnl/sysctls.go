package rtnl

import (
	"errors"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/sysctl"
)

// writeSysctls writes the sysctls that a link needs, followed by more. In a workload's namespace it
// only initializes a link that was just created, and keeps what the link has inherited from the
// workload's own settings.
func (h *Conn) writeSysctls(link string, created bool, more ...sysctl.Setting) error {
	if h.Workload && !created {
		return nil
	}
	return netns.Visit(h.File, func() error {
		noRA := ipv6Sysctl(link, "accept_ra=0")
		switch {
		case !h.Workload:
			more = append(more, ipv6Sysctl(link, "disable_ipv6=0"), noRA, promoteSecondaries(link, "1"))
		case ipv6Sysctl(link, "accept_ra=1").IsSet():
			// This is the kernel's default. The source guard would drop packets from a SLAAC address.
			more = append(more, noRA)
		}
		return sysctl.Write(more)
	})
}

// HasDisabledIPv6 reports whether a workload has disabled IPv6 on one of its links.
func (h *Conn) HasDisabledIPv6(link string) (disabled bool) {
	if h.Workload {
		_ = netns.Visit(h.File, func() error { // the caller's next request reports a failure
			disabled = !ipv6Sysctl(link, "disable_ipv6=0").IsSetOrAbsent()
			return nil
		})
	}
	return disabled
}

// keepingSecondaries runs del, which deletes an address, without losing the link's other IPv4
// addresses in the same subnet. Outside of workloads, promote_secondaries is always set.
func (h *Conn) keepingSecondaries(link string, del func() error) error {
	if !h.Workload {
		return del()
	}
	return netns.Visit(h.File, func() error {
		on, off := promoteSecondaries(link, "1"), promoteSecondaries(link, "0")
		if !off.IsSet() {
			return del()
		}
		if err := sysctl.Write([]sysctl.Setting{on}); err != nil {
			return err
		}
		return errors.Join(del(), sysctl.Write([]sysctl.Setting{off}))
	})
}

func ipv6Sysctl(link, setting string) sysctl.Setting {
	return sysctl.Setting("net/ipv6/conf/" + link + "/" + setting)
}

func promoteSecondaries(link, value string) sysctl.Setting {
	return sysctl.Setting("net/ipv4/conf/" + link + "/promote_secondaries=" + value)
}
