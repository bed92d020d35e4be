package hostinfo

import (
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/nft"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// Feature is something that heddle needs of a kernel.
type Feature struct {
	Name string
	Err  error // nil when it is there; else one line that says what to do
}

// Features tries what this kernel has, in a namespace that is gone afterwards.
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
		out[4].Err = tryFilter()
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
			"this kernel cannot make %s devices: %w; load the module %s", kind, err, kind)
	}
	return nil
}

func tryFilter() error {
	t := nft.NewTables(netns.Places{})
	defer t.Close()
	return t.SetFilter(nil, datapath.Filter{Port: 4789, MinVNI: 1 << 23})
}

// oldest is the first Linux that heddle is for.
var oldest = [2]int{5, 10}

// tryRelease refuses a Linux that is older.
func tryRelease() error {
	var u unix.Utsname
	if err := unix.Uname(&u); err != nil {
		return fmt.Errorf("ask for the kernel's release: %w", err)
	}
	return checkRelease(unix.ByteSliceToString(u.Release[:]))
}

// checkRelease judges what uname(2) calls a release, as 6.1.0-37-amd64.
func checkRelease(release string) error {
	var is [2]int
	if n, _ := fmt.Sscanf(release, "%d.%d", &is[0], &is[1]); n != 2 {
		return nil // who names it so knows what it is
	}
	if is[0] > oldest[0] || is[0] == oldest[0] && is[1] >= oldest[1] {
		return nil
	}
	return datapath.Errorf(datapath.Unsupported,
		"this is Linux %s, and heddle needs %d.%d or later; install a newer kernel", release,
		oldest[0], oldest[1])
}

// tryProcess looks at this process as at workloads' ones, to see when they end.
func tryProcess() error {
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return datapath.Errorf(datapath.Unsupported,
			"this kernel does not tell when a process ends (pidfd_open): %w; endpoints of workloads that ended stay until they are detached", err)
	}
	return unix.Close(fd)
}
