package hostinfo

import (
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Feature is a kernel feature that heddle requires.
type Feature struct {
	Name string
	Err  error // nil if it is available; otherwise one line that includes the fix
}

// Features tests for the required kernel features in a temporary namespace.
func Features() []Feature {
	before := []Feature{{"release", tryRelease()}, {"ends of processes", tryProcess()}}
	names := []string{"network namespaces", "bridge", "veth", "VXLAN", "nf_tables", "IPv6"}
	out := make([]Feature, len(names))
	for i := range out {
		out[i].Name = names[i]
	}
	err := netns.Temporary(func() error {
		out[1].Err = tryDevice(datapath.Bridge)
		out[2].Err = tryDevice(datapath.Veth)
		out[3].Err = tryDevice(datapath.VXLAN)
		out[4].Err = nft.TryAllowlist()
		out[5].Err = rtnl.TryIPv6()
		return nil
	})
	if err != nil {
		for i := range out {
			out[i].Err = err
		}
	}
	return append(before, out...)
}

func tryDevice(kind datapath.Kind) error {
	if err := rtnl.TryLink(kind); err != nil {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot create %s devices: %w; load the module %s", kind, err, kind)
	}
	return nil
}

// tryProcess tests for pidfd_open(2), which heddle uses to detect that a workload has exited.
func tryProcess() error {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot report process exits (pidfd_open): %w; endpoints of exited workloads remain until they are detached", err)
	}
	return unix.Close(fd)
}
