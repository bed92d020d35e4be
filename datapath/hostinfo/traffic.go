package hostinfo

import "github.com/heddle-net/heddle/datapath"

// LinkTraffic returns the counters of every link in a namespace, by name.
func (h *Host) LinkTraffic(ns datapath.NS) (map[string]datapath.LinkTraffic, error) {
	c, err := h.open(ns)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return c.Traffic()
}
