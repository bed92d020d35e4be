//go:build linux

package doctor

import (
	"fmt"

	"github.com/heddle-net/heddle/datapath/hostinfo"
	"github.com/heddle-net/heddle/diag/judge"
	"github.com/heddle-net/heddle/overlay"
)

// manyLost is the number of lost echo requests from which doctor warns. Of 64, a path that drops 2% in
// each direction loses about 3, and one that drops 30% in one direction about 19.
const manyLost = 10

// impairedPaths reports the data paths that the daemon avoids. It does not probe idle ones, so the loss
// that doctor has measured is reported too.
func impairedPaths(c Cluster) (out findings) {
	const name = "data path"
	for _, p := range c.Peers {
		for _, encrypted := range []bool{false, true} {
			path, probe := p.dataPath(encrypted)
			isCut := p.unreachable() || probe != nil && !probe.anyReply() || !encrypted && p.Path.EncryptedOnly
			switch {
			case isCut && path.State != overlay.DataPathLossy: // the check of the peers or the port reports it
			case path.Impaired():
				out.add(name, overlay.Warning, impairedFix(p.Name, path), "%s", judge.DescribeImpaired(p.Name, path))
			case probe != nil && probe.Loss.Lost >= manyLost:
				path.State = overlay.DataPathLossy
				out.add(name, overlay.Warning, impairedFix(p.Name, path),
					"node %s: %s (%s)", p.Name, path.Reason(), describeLoss(probe.Loss))
			}
		}
	}
	return out
}

// dataPath returns what the daemon and doctor have found out about one of a peer's data paths.
func (p Peer) dataPath(encrypted bool) (overlay.DataPath, *DataPathProbe) {
	if encrypted {
		return overlay.DataPath{Encrypted: true, State: p.WireGuardState}, p.WireGuard
	}
	return overlay.DataPath{State: p.VXLANState}, p.VXLAN
}

func describeLoss(loss hostinfo.Loss) string {
	return fmt.Sprintf("%d of %d probes lost", loss.Lost, loss.Sent)
}

func impairedFix(peer string, path overlay.DataPath) string {
	if path.State == overlay.DataPathLossy {
		return fmt.Sprintf("heddle doctor   # on %s; if it loses packets to every node, check its link", peer)
	}
	return fmt.Sprintf("heddle doctor   # on %s, to find a rule that blocks %s", peer, path.Transport())
}
