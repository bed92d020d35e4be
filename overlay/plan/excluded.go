package plan

import "github.com/heddle-net/heddle/datapath"

// revoked returns the VTEP allowlist entries of the nodes that the network's policy excludes.
func (v View) revoked(n Network) (all []datapath.Allow) {
	for _, id := range n.Excluded {
		if vtep := v.vtep(n, id); vtep.IsValid() {
			all = append(all, datapath.Allow{Source: vtep, VNI: n.VNI})
		}
		if alt := v.Nodes[id].AltSource; alt.IsValid() && !n.Encrypted {
			all = append(all, datapath.Allow{Source: alt, VNI: n.VNI})
		}
	}
	return all
}
