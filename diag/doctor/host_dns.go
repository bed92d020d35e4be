//go:build linux

package doctor

import "github.com/heddle-net/heddle/overlay"

// hostDNS checks that names resolve on a host that is attached with --dns.
func hostDNS(r Readings) (out findings) {
	const name = "host DNS"
	var working []string
	for _, result := range r.HostDNS {
		if result.Verdict == overlay.Good {
			working = append(working, result.Link.Name)
		} else {
			out.add(name, result.Verdict, result.Fix, "%s", result.Problem)
		}
	}

	if len(working) == 0 {
		return out
	}
	return out.orGood(name, "the host resolves %s", overlay.Several(working))
}
