# Lists everything in this network namespace, as one command for each way to damage it. The commands
# spell out the present state, so the list is the same again once the damage has been repaired.

links() {
  ip -o -d link | awk '{
    name = $2; sub(/[@:].*/, "", name)
    set = "ip link set " name
    if ($3 ~ /[<,]UP[,>]/) print set " down"
    if (name == "lo") next

    print "ip link delete " name
    print set " down; " set " name renamed"
    for (i = 4; i < NF; i++) {
      if ($i == "mtu") print set " mtu 1200 # from " $(i + 1)
      if ($i == "master") print set " nomaster # from " $(i + 1)
      if ($i == "isolated" && $(i + 1) == "on") print set " type bridge_slave isolated off"
      # Other MAC addresses are random, and nothing depends on them.
      if ($i == "link/ether" && $(i + 1) ~ /^02:42:(0a|ac)/) print set " address 02:00:00:00:00:01 # from " $(i + 1)
    }
  }'
  ip -o address show scope global | awk '{ print "ip address delete " $4 " dev " $2 }'
  ip neighbour show nud permanent | awk '{ print "ip neighbour delete " $1 " dev " $3 " # " $5 }'
  bridge fdb | awk '$4 == "dst" { print "bridge fdb delete", $1, $2, $3, $4, $5 }'
}

routes() {
  # Nothing depends on the kernel's routes for link-local, anycast and single IPv6 addresses.
  for ip in "ip -4" "ip -6"; do
    $ip route show table all | sed -E "
      /^(local )?fe80|^anycast| dev lo table local |^[0-9a-f:]+ dev [^ ]+ proto kernel/d
      s/ (linkdown|proto [a-z0-9]+|metric [0-9]+)//g; s/^/$ip route delete /"
    $ip rule | sed -E "/lookup (local|main|default)/d; s/^([0-9]+):/$ip rule delete pref \1/"
  done
}

firewall() {
  # Rules and elements are counted rather than quoted, because some contain the index of a device.
  nft --handle list ruleset 2>/dev/null | awk '
    $1 == "table" { table = $2 " " $3; print "nft delete table " table; next }
    $1 == "chain" { chain = $2; rules = 0; next }
    $1 == "set" || $1 == "map" { kind = $1; set = $2; elements = 0; next }
    # Such sets are filled by packets.
    set && $1 == "flags" && /dynamic|timeout/ { set = "" }
    set && $1 == "elements" { elements = 1 }
    set && elements { elements += gsub(/,/, "") }
    $1 == "}" && set {
      if (elements) print "nft --json \047{\"nftables\": [{\"flush\": {\"" kind "\": " name(table, set) "}}]}\047 # " elements " elements"
      set = ""
    }
    /# handle/ { rules++ }
    $1 == "}" && chain {
      if (rules) print "nft --json \047{\"nftables\": [{\"flush\": {\"chain\": " name(table, chain) "}}]}\047 # " rules " rules"
      chain = ""
    }
    # JSON also works for names that are keywords.
    function name(table, chain,  parts) {
      split(table, parts, " ")
      return "{\"family\": \"" parts[1] "\", \"table\": \"" parts[2] "\", \"name\": \"" chain "\"}"
    }'
}
