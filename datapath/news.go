package datapath

// News is what a notification says of one object: how it is now, or that it is gone. Of several
// about one object only the last counts.
type News interface {
	// Key tells news of one object from news of others.
	Key() any
	// fits says whether they agree with what is believed.
	fits(*knownState) bool
}

// TableNews says that somebody else changed one of heddle's tables of rules.
type TableNews struct {
	NS    NS
	Table string
}

// SettingsNews says that a setting of the kernel's under /proc/sys that held does not any more.
type SettingsNews struct{ NS NS }

// Surprises are the news that are not what a state has, so that the kernel must be read again. What
// heddle itself has done is no surprise, nor what others do with links of theirs.
func Surprises(s *State, news []News) (out []News) {
	b := knownState{State: s}
	for _, n := range news {
		if !n.fits(&b) {
			out = append(out, n)
		}
	}
	return out
}

// knownState is a state with what is looked up in it often.
type knownState struct {
	*State
	near   map[NS]bool           // namespaces in which all is heddle's
	far    map[LinkKey]LinkState // by far end
	handed map[Owner]bool        // whose link is on its way into a workload's namespace
}

func (b *knownState) index() {
	if b.near != nil {
		return
	}
	b.near, b.far, b.handed = map[NS]bool{}, map[LinkKey]LinkState{}, map[Owner]bool{}
	for k, l := range b.Links {
		if k.NS != (NS{}) && !l.InWorkload() {
			b.near[k.NS] = true
		}
		if l.Kind == Veth && l.Peer.Name != "" {
			b.far[l.Peer.Key()] = l
		}
		if l.Peer.Handed || !l.Handed.IsEmpty() {
			b.handed[l.Owner] = true
		}
	}
}

// isAllOurs says whether all in a namespace is heddle's.
func (b *knownState) isAllOurs(ns NS) bool {
	b.index()
	return b.near[ns]
}

func (n TableNews) Key() any               { return n }
func (n SettingsNews) Key() any            { return n }
func (TableNews) fits(*knownState) bool    { return false }
func (SettingsNews) fits(*knownState) bool { return false }
