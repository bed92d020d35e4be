package fastpath

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"

	"github.com/heddle-net/heddle/datapath/hostinfo"
)

// Feature is something that only newer kernels offer, and for which the fast path has a fallback.
type Feature string

const (
	UDPDecap     Feature = "udp-decap"     // BPF_F_ADJ_ROOM_DECAP_L4_UDP; see bpf/sockets.h
	PeerCounters Feature = "peer-counters" // a veth counts the frames of bpf_redirect_peer; Linux 6.7
	TCX          Feature = "tcx"           // for the second stage; Linux 6.6
	Shortcuts    Feature = "shortcuts"     // their conntrack settings; Linux 5.14
)

// ParseFeatures parses a comma-separated list.
func ParseFeatures(list string) (features []Feature, err error) {
	known := []Feature{UDPDecap, PeerCounters, TCX, Shortcuts}
	for name := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' }) {
		if !slices.Contains(known, Feature(name)) {
			return nil, fmt.Errorf("unknown kernel feature %q; use some of %s", name, known)
		}
		features = append(features, Feature(name))
	}
	return features, nil
}

func (o *objects) mayUse(f Feature) bool { return o == nil || !slices.Contains(o.without, f) }

// detectFeatures sets the programs' constants that depend on the kernel.
func (o *objects) detectFeatures() error {
	_, lacksCounters := hostinfo.OlderThan(6, 7)
	return errors.Join(
		o.spec.Variables["peers_count"].Set(o.mayUse(PeerCounters) && !lacksCounters),
		o.spec.Variables["keeps_tunnel_marks"].Set(!o.mayUse(UDPDecap) || !o.hasUDPDecap()),
	)
}

// hasUDPDecap tries the flag on a frame. Any failure selects the fallback, which works with the flag too.
func (o *objects) hasUDPDecap() bool {
	p, err := o.program(probeProgram, 0)
	if err != nil {
		return false
	}
	defer p.Close()

	const etherTypeAt = 12
	frame := make([]byte, 128)
	binary.BigEndian.PutUint16(frame[etherTypeAt:], unix.ETH_P_IP)
	accepted, err := p.Run(&ebpf.RunOptions{Data: frame})
	return err == nil && accepted == 1
}
