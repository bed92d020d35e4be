package main

var mutants = []mutant{
	{
		"a write is acknowledged before it is on the disk", "cluster/raftnode/store.go",
		[]string{"BoltOptions: disk.Options()}", "BoltOptions: disk.Options(), NoSync: true}"},
		"./cluster/raftnode TestAnEntryIsOnTheDisk",
	},
	{
		"a node forgets its workloads when the power fails", "internal/disk/open.go",
		[]string{"NoFreelistSync: true,", "NoFreelistSync: true, NoSync: true,"},
		"./overlay/agent/store TestWhatIsSavedIsOnTheDisk",
	},
	{
		"an identity is not synced", "cluster/pki/identity.go",
		[]string{"err = f.Sync()", "err = nil", "return d.Sync()", "return nil"},
		"./cluster/pki TestAnIdentityIsOnTheDisk",
	},
	{
		"a write that failed is acknowledged", "cluster/raftnode/store.go",
		[]string{"\t\tg.fail(err)\n\t\treturn err", "\t\treturn nil"},
		"./cluster/raftnode TestAFullDiskIsLeftBehind",
	},
	{
		"a manager that forgot votes", "cluster/raftnode/learner.go",
		[]string{"if n.learns.Load() > 0 && refused(rpc) {", "if false && refused(rpc) {"},
		"./cluster/raftnode TestALearnerRefusesVotes",
	},
	{
		"a log that was set back counts", "cluster/raftnode/sound.go",
		[]string{"; tx < want {", "; false && tx < want {"},
		"./cluster/raftnode TestALostLogIsFound",
	},
	{
		"a damaged entry is taken", "cluster/raftnode/sound.go",
		[]string{"!bytes.Equal(l.Extensions, sum(&l))", "bytes.Equal(l.Extensions, nil)"},
		"./cluster/raftnode TestALostLogIsFound",
	},
	{
		"a torn file is opened", "internal/disk/open.go",
		[]string{"return damaged(examine(f, st.Size()))", "return nil"},
		"./internal/disk TestDamageIsAnError",
	},
	{
		"a leader whose disk hangs goes on leading", "cluster/raftnode/node.go",
		[]string{"if v.disk.hangs() {", "if false {"},
		"./cluster/raftnode TestALeadersDiskHangsForAWhile",
	},
	{
		"a former leader answers reads", "cluster/raftnode/propose.go",
		[]string{"n.await(ctx, r.VerifyLeader())", "error(nil)"},
		"./cluster TestNoQuorum",
	},
	{
		"a request that is repeated is done twice", "cluster/state/state.go",
		[]string{"if o, ok := t.done.find(e.Req); ok {", "if o, ok := t.done.find(e.Req); ok && false {"},
		"./cluster/state TestRetry",
	},
	{
		"managers apply a command differently", "cluster/state/grant.go",
		[]string{"\t\"math\"\n", "\t\"math\"\n\t\"math/rand/v2\"\n", "return ipam.GrantSize(free, held)", "return ipam.GrantSize(free, held) + rand.Uint64N(2)"},
		"./cluster/state TestAnyHistory",
	},
	{
		"an address is given again at once", "cluster/state/tables.go",
		[]string{"const restTime = 60", "const restTime = 0"},
		"./cluster/state TestReleasedAddressesRest",
	},
	{
		"addresses of a node that was removed are free", "cluster/state/grant.go",
		[]string{"next.fenced = clonedWith(n.fenced, node, p.held[node], true)", "next.resting = p.lay(n.resting, p.held[node], 0)"},
		"./cluster/state TestFence",
	},
	{
		"a VNI is given again at once", "cluster/state/network.go",
		[]string{"t.NextVNI = vni + 1", "t.NextVNI = vni"},
		"./cluster/state TestVNIsRotate",
	},
	{
		"a token is never used up", "cluster/state/token.go",
		[]string{"case t.Uses != 0 && t.Used >= t.Uses:", "case false:"},
		"./cluster/state TestJoin",
	},
	{
		"a snapshot forgets which addresses rest", "cluster/state/snapshot.go",
		[]string{"n.fenced, n.resting}", "n.fenced, nil}"},
		"./cluster/state TestGolden",
	},
	{
		"differences of facts lack what was forgotten", "cluster/state/journal.go",
		[]string{"if rev < j.floor {", "if false {"},
		"./cluster/state TestJournalIsBounded",
	},
	{
		"a recovered cluster stays in its epoch", "cluster/state/recover.go",
		[]string{"f.Applied = overlay.NextEpoch(newest)", "f.Applied = newest + 1"},
		"./cluster/state TestRecover",
	},
	{
		"a recovery does not ask what nodes hold", "cluster/state/recover.go",
		[]string{"l.learn(l.resigned(a.Held))", "l.learn(l.resigned(nil))"},
		"./cluster/state TestRecover",
	},
	{
		"facts go back", "cluster/rpc/watcher.go",
		[]string{"next.Revision < old.Revision", "false"},
		"./cluster/rpc TestFactsNeverGoBack",
	},
	{
		"a record counts for addresses outside its lease", "overlay/trust.go",
		[]string{"i, ok := l.Granted(ip)\n\t\tif !ok {", "i, ok := l.Granted(ip)\n\t\tif false && !ok {"},
		"./overlay TestCheckRecord",
	},
	{
		"what a node says counts after its removal", "overlay/trust.go",
		[]string{"if t.Removed[n] {", "if false {"},
		"./overlay TestCheckRecord|TestCheckNode",
	},
	{
		"what was said in another cluster counts", "overlay/trust.go",
		[]string{"if p != t.Place {", "if false {"},
		"./overlay TestCheckRecord|TestCheckNode",
	},
	{
		"a certificate of any CA counts", "cluster/pki/verify.go",
		[]string{"return signs(ca, leaf)", "return true"},
		"./cluster/pki TestWhoMayConnect",
	},
	{
		"a manager that was removed counts", "cluster/pki/verify.go",
		[]string{"if f.Removed(s.Node) || s.Revision <= f.Revision ||", "if s.Revision == 0 ||"},
		"./cluster/pki TestRevokedBy",
	},
	{
		"two workloads get one address", "overlay/agent/leases/held.go",
		[]string{"\t\t\t\th.holder(ip, used) != \"\" {", "\t\t\t\th.reserved[ip] {"},
		"./overlay/agent/leases TestAnAddressIsOneWorkloads",
	},
	{
		"a locked disk can be read", "overlay/agent/store/store.go",
		[]string{"return s.lock.Load().Seal(value)", "return value"},
		"./overlay/agent/store TestLock",
	},
	{
		"what a former CA has signed is believed", "cluster/pki/verify.go",
		[]string{"\t\ts.Outdated = true\n", ""},
		"./cluster/pki TestTheCAIsReplaced",
	},
	{
		"a signing key that was replaced still counts", "cluster/state/signingkey.go",
		[]string{"next.Signing, next.Resigning = t.Signing[:1], resigning{}", "next.Resigning = resigning{}"},
		"./cluster/state TestStatementsCountWhileTheSigningKeyChanges",
	},
	{
		"a key is used before all members have it", "cluster/keys.go",
		[]string{"return len(lack) == 0", "return true"},
		"./cluster TestTheGossipKeyWaitsForAWhile",
	},
}
