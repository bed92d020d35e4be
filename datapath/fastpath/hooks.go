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

// program is one that is loaded. The zero value is none.
type program struct {
	*ebpf.Program
	id ebpf.ProgramID
}

func (p program) isNone() bool { return p.id == 0 }

// hook makes a program heddle's at the ingress of a link, behind those of others; none detaches.
// It says whether it had to change something. A program stays as long as its link does.
type hook func(c *rtnl.Conn, link int32, p program) (changed bool, err error)

// clsact is a filter of traffic control.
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

// tcx is the hook of a link that is shared with others, since it leaves the link's qdiscs alone.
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

// either is the hook of ports and VXLAN devices: clsact where a link has it, since to attach by tcx
// waits for an RCU grace period under the lock that every other change of a link needs.
func either(c *rtnl.Conn, link int32, p program) (bool, error) {
	changed, failed := clsact(c, link, p)
	if failed == nil && !p.isNone() {
		return changed, nil
	}
	changed, err := tcx(c, link, p)
	if errors.Is(err, errNoTCX) {
		err = fmt.Errorf("it takes no filter (%w): an older heddle has made it, or the modules sch_ingress and cls_bpf are missing", failed)
	}
	return changed, err
}

// both is the hook of uplinks. A frame that has crossed one is lost unless a program sends it on,
// so that one with clsact has a second, for when somebody removes the first.
func both(c *rtnl.Conn, link int32, p program) (bool, error) {
	first, err := tcx(c, link, p)
	if err != nil {
		return first, err
	}
	second, err := clsact(c, link, p)
	return first || second && err == nil, nil
}

var errNoTCX = errors.New("the kernel lacks tcx, which came with Linux 6.6")

// tcxPrograms are heddle's program at a link's ingress, which the caller closes, or none, and the
// names of others'.
func tcxPrograms(c *rtnl.Conn, link int32) (ours program, others []string, err error) {
	var found *bpflink.QueryResult
	err = netns.Visit(c.File, func() (err error) {
		found, err = bpflink.QueryPrograms(
			bpflink.QueryOptions{Target: int(link), Attach: ebpf.AttachTCXIngress})
		return err
	})
	if errors.Is(err, unix.EINVAL) || errors.Is(err, ebpf.ErrNotSupported) {
		return ours, nil, errNoTCX
	}
	if err != nil {
		return ours, nil, fmt.Errorf("list the programs of a link: %w", err)
	}
	for _, at := range found.Programs {
		p, err := ebpf.NewProgramFromID(at.ID)
		if err != nil {
			continue // it has just gone
		}
		name := ""
		if info, err := p.Info(); err == nil {
			name = info.Name
		}
		if ours.isNone() && strings.HasPrefix(name, programPrefix) {
			ours = program{p, at.ID}
			continue
		}
		others = append(others, name)
		p.Close()
	}
	return ours, others, nil
}
