# Sourced by scripts/soak: the part `release`, which runs the other parts as scripts/release-checks.txt lists them.

release_lines() { grep -vE '^(#|$)' scripts/release-checks.txt; }

# The fields of each record are the line, its result, its seconds, the commit, and what ran.
release_record() { LINE=$1 awk -F '\t' '$1 == ENVIRON["LINE"] { last = $0 } END { print last }' "$results"; }

# run_release_line LINE LOG: runs it in its own process, and appends its record.
run_release_line() {
    local line=$1 log=$2 began=$SECONDS result=passed commit words word variables=() arguments=() ran
    commit=$(git describe --always --dirty --exclude '*')
    eval "words=($line)"
    for word in "${words[@]}"; do
        [[ $word =~ ^[A-Z_]+= ]] && variables+=("$word") || arguments+=("$word")
    done
    say "$line"
    minutes=60 within "$log" env "${variables[@]}" scripts/soak --debug "${arguments[@]}" || result=FAILED
    ran=$(sed '1,/^=== Summary ===$/d; /^Nothing failed/d' "$log" | cut -c 1-120 | paste -s -d ';' | sed 's/;/; /g')
    [[ $result == passed ]] || ran="see $log"
    printf '%s\t%s\t%s\t%s\t%s\n' "$line" "$result" $((SECONDS - began)) "$commit" "$ran" >>"$results"
    say "$result"
}

print_release_table() {
    local line result seconds commit ran total=0
    printf '\n| Part | Result | Seconds | Commit | What ran |\n|---|---|---|---|---|\n'
    for line in "${lines[@]}"; do
        IFS=$'\t' read -r _ result seconds commit ran < <(release_record "$line")
        printf '| %s | %s | %s | %s | %s |\n' "${line%% *}" "$result" "$seconds" "$commit" "$ran"
        total=$((total + seconds))
        [[ $result == passed ]] || failed=$((failed + 1))
    done
    tell "release: ${#lines[@]} lines in $((total / 60)) minutes; this run took $((SECONDS / 60)) with its builds"
}

# Most lines spend much of their time waiting. This compiles what the last lines need, in the CPU time that they leave.
compile_ahead() {
    # The job gets its own process group, so that `finish` can stop all of it.
    set -m
    (
        renice -n 19 -p "$BASHPID"
        cargo build --locked --workspace --bins --tests
        prepare_fuzz
        "${install_from_git[@]}"
    ) </dev/null >"$logs/release-compile.log" 2>&1 &
    compiling=$!
    set +m
}

# Each line builds what it lacks, so a build that failed in the background fails again in its own line.
wait_for_compiler() {
    [[ -n $compiling ]] || return 0
    say "waiting for the builds; their output is in $logs/release-compile.log"
    wait "$compiling" || say "a build failed"
    compiling=
}

release() {
    local results=$logs/release.tsv lines number part released
    mapfile -t lines < <(release_lines)
    [[ -n $resume && -e $results ]] || : >"$results"
    # A build of each older release would take too long. The fixtures of scripts/test cover their data.
    RELEASED_AGENT=${NEWEST_RELEASED_AGENT:-} build_release e855312c
    export {,PRE_JOURNAL_,NEWEST_}RELEASED_AGENT="$released"
    build_binaries
    # With this variable, a line does not call cargo, and so does not wait for its lock.
    export BASIC_CLUSTER_BINARIES=${BASIC_CLUSTER_BINARIES:-$target/debug}
    compile_ahead
    for number in "${!lines[@]}"; do
        part=${lines[number]%% *}
        [[ $(release_record "${lines[number]}" | cut -f 2) != passed ]] || continue
        [[ ! $part =~ ^(fuzz|rustdoc|crates)$ ]] || wait_for_compiler
        run_release_line "${lines[number]}" "$logs/release-$number-$part.log"
    done
    print_release_table
}
