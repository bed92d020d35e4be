package fastpath

import (
	"errors"
	"fmt"
	"strings"

	"github.com/cilium/ebpf"
	bpflink "github.com/cilium/ebpf/link"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/linux/netns"
	"github.com/heddle-net/heddle/datapath/linux/rtnl"
)

// program is a loaded eBPF program. The zero value means none.
type program struct {
	*ebpf.Program
	id ebpf.ProgramID
}

func (p program) isNone() bool { return p.id == 0 }

// hook attaches p as heddle's ingress program on a link, after any others, or detaches if p is
// zero. It reports whether it changed anything. A program stays attached as long as the link
// exists.
type hook func(c *rtnl.Conn, link int32, p program) (changed bool, err error)

// clsact attaches as a tc filter.
func clsact(c *rtnl.Conn, link int32, p program) (bool, error) {
	have, _, err := c.IngressFilters(link)
	switch {
	case err != nil || ebpf.ProgramID(have) == p.id:
		return false, err
	case p.isNone():
		return true, c.DelIngressFilter(link)
	}
	return true, c.SetIngressFilter(link, p.FD())
}

// tcx attaches with tcx, which suits links shared with other software because it leaves their
// qdiscs untouched.
func tcx(c *rtnl.Conn, link int32, p program) (bool, error) {
	have, _, err := tcxPrograms(c, link)
	if p.isNone() && errors.Is(err, errNoTCX) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer have.Close()
	if have.id == p.id {
		return false, nil
	}

	return true, netns.Do(c.File, func() error {
		if p.isNone() {
			return bpflink.RawDetachProgram(bpflink.RawDetachProgramOptions{
				Target: int(link), Program: have.Program, Attach: ebpf.AttachTCXIngress,
			})
		}

		where := bpflink.Tail()
		if !have.isNone() {
			where = bpflink.ReplaceProgram(have.Program)
		}
		return bpflink.RawAttachProgram(bpflink.RawAttachProgramOptions{
			Target: int(link), Program: p.Program, Attach: ebpf.AttachTCXIngress, Anchor: where,
		})
	})
}

// clsactOrTCX is the hook for ports and VXLAN devices. It prefers clsact, because a tcx attach
// waits for an RCU grace period while holding the RTNL lock.
func clsactOrTCX(c *rtnl.Conn, link int32, p program) (bool, error) {
	changed, failed := clsact(c, link, p)
	if failed == nil && !p.isNone() {
		return changed, nil
	}

	changed, err := tcx(c, link, p)
	if errors.Is(err, errNoTCX) {
		err = fmt.Errorf("failed to attach tc filter (%w): an older heddle created the interface, or the modules sch_ingress and cls_bpf are missing", failed)
	}
	return changed, err
}

// tcxAndClsact is the hook for uplinks. A frame that has crossed an uplink is lost unless a program
// forwards it, so the clsact filter serves as a backup in case the tcx program is removed.
func tcxAndClsact(c *rtnl.Conn, link int32, p program) (bool, error) {
	first, err := tcx(c, link, p)
	if err != nil {
		return first, err
	}
	second, err := clsact(c, link, p)
	return first || second && err == nil, nil
}

var errNoTCX = errors.New("the kernel lacks tcx, which requires Linux 6.6")

// tcxIDs returns the IDs of the ingress programs on a link.
func tcxIDs(c *rtnl.Conn, link int32) (ids []ebpf.ProgramID, err error) {
	var found *bpflink.QueryResult
	err = netns.Visit(c.File, func() (err error) {
		found, err = bpflink.QueryPrograms(
			bpflink.QueryOptions{Target: int(link), Attach: ebpf.AttachTCXIngress})
		return err
	})
	if errors.Is(err, unix.EINVAL) || errors.Is(err, ebpf.ErrNotSupported) {
		return nil, errNoTCX
	}
	if err != nil {
		return nil, fmt.Errorf("failed to list the interface's eBPF programs: %w", err)
	}

	for _, at := range found.Programs {
		ids = append(ids, at.ID)
	}
	return ids, nil
}

// tcxPrograms returns heddle's ingress program on a link, if any, and the names of the other
// programs. The caller closes ours.
func tcxPrograms(c *rtnl.Conn, link int32) (ours program, others []string, err error) {
	ids, err := tcxIDs(c, link)
	for _, id := range ids {
		p, err := ebpf.NewProgramFromID(id)
		if err != nil {
			continue // it was just unloaded
		}

		name := ""
		if info, err := p.Info(); err == nil {
			name = info.Name
		}
		if ours.isNone() && strings.HasPrefix(name, programPrefix) {
			ours = program{p, id}
			continue
		}
		others = append(others, name)
		p.Close()
	}
	return ours, others, err
}
