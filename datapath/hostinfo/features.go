package hostinfo

import (
	"cmp"
	"fmt"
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
	features := []Feature{
		{Name: fmt.Sprintf("Linux %d.%d features", minVersion.major, minVersion.minor), Err: tryRelease()},
		{Name: "pidfd", Err: tryPidfd()},
	}

	errs := make([]error, len(networkFeatures))
	nsErr := netns.Temporary(func() error {
		for i, f := range networkFeatures {
			errs[i] = f.try()
		}
		return nil
	})

	features = append(features, Feature{Name: "network namespaces", Err: nsErr})
	for i, f := range networkFeatures {
		features = append(features, Feature{Name: f.name, Err: cmp.Or(nsErr, errs[i])})
	}
	return features
}

// networkFeatures are tested in the calling thread's namespace, which they modify.
var networkFeatures = []struct {
	name string
	try  func() error
}{
	{"bridge", func() error { return tryDevice(datapath.Bridge) }},
	{"veth", func() error { return tryDevice(datapath.Veth) }},
	{"VXLAN", func() error { return tryDevice(datapath.VXLAN) }},
	{"nf_tables", nft.TryAllowlist},
}

func tryDevice(kind datapath.Kind) error {
	if err := rtnl.TryLink(kind); err != nil {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot create %s devices: %w; load the module %s", kind, err, kind)
	}
	return nil
}

// tryPidfd tests for pidfd_open(2), which heddle uses to detect that a workload has exited.
func tryPidfd() error {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return datapath.Errorf(datapath.Unsupported,
			"the kernel cannot report process exits (pidfd_open): %w; endpoints of exited workloads remain until they are detached", err)
	}
	return unix.Close(fd)
}
