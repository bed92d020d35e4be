package datapath

// Drift counts, for each kind of object, the rows in which the cached state differs from the
// observed one.
func Drift(cached, observed *State) map[string]uint64 {
	out := map[string]uint64{}
	for _, o := range objects {
		o.drift(cached, observed, out)
	}
	return out
}

// differing counts the keys that only one map has, or whose rows are not the same.
func differing[K comparable, R any](a, b map[K]R, same func(a, b R) bool) uint64 {
	var n, common uint64
	for k, x := range a {
		if y, ok := b[k]; ok {
			common++
			if !same(x, y) {
				n++
			}
		}
	}
	return n + uint64(len(a)) + uint64(len(b)) - 2*common
}
