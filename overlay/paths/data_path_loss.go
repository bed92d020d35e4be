package paths

import (
	"time"

	"github.com/heddle-net/heddle/internal/lasting"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/paths/pair"
)

const (
	// maxReferenceSearch is the number of paths at which no more are added as references. In a partition,
	// the search would otherwise end up probing every peer.
	maxReferenceSearch = 10

	lossWarningInterval = 10 * time.Minute
)

// compareLoss judges the loss of each path against the others of its transport.
func (p *prober) compareLoss(now time.Time) {
	for _, encrypted := range []bool{false, true} {
		var paths []*pair.Evidence
		for _, path := range p.paths {
			if path.encrypted == encrypted {
				paths = append(paths, path.Evidence)
			}
		}

		result := pair.CompareLoss(now, paths)
		p.addReferences(now, encrypted, min(result.MissingReferences, maxReferenceSearch-len(paths)))
		if !result.Shared {
			continue
		}

		isNews := now.Sub(p.warnedOfLoss) >= lossWarningInterval
		if isNews {
			p.warnedOfLoss = now
		}
		lasting.WarnIf(isNews, p.cfg.Log, time.Second, "the paths to all probed nodes lose packets alike, so none is avoided; check this host's link",
			"transport", overlay.DataPath{Encrypted: encrypted}.Transport(), "nodes", len(paths))
	}
}

// addReferences starts to probe up to count peers that are not in use.
func (p *prober) addReferences(now time.Time, encrypted bool, count int) {
	for _, n := range p.networks {
		for peer := range n.endpoints {
			if count <= 0 {
				return
			}
			if key := (dataPathKey{peer: peer, encrypted: encrypted}); p.paths[key] == nil && n.reaches(key) {
				p.pathTo(n, peer).UseAsReference(now)
				count--
			}
		}
	}
}
