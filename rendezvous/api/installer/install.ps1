# Install or upgrade a Task swarm worker, and start it.
#
# The line that the root prints runs this only if it has the expected digest. The arguments are the root's URL, the
# join link and the worker's options. It runs in the user's own session, so it throws errors instead of exiting.

$ErrorActionPreference = 'Stop'
$root = $args[0]
# PowerShell turns a,b into an array, and 4GB into a number. Only its own ToString() returns the text of that number.
$options = @(for ($i = 1; $i -lt $args.Count; $i++) {
    if ($args[$i] -is [array]) { $args[$i] -join ',' } else { $args[$i].PSObject.ToString() }
})
$directory = [IO.Path]::Combine($env:LOCALAPPDATA, 'task-swarm', 'worker-program')
$temporary = [IO.Path]::Combine($directory, 'tmp')
$pythonSha256 = '{{win-64}}'
$python = [IO.Path]::Combine($directory, 'python-' + $pythonSha256.Substring(0, 12))

# Windows's curl and tar cannot handle every character of a path, so they get relative ones.
function Invoke-InTemporary([string] $Program, [string[]] $Words) {
    $start = New-Object Diagnostics.ProcessStartInfo $Program, ($Words -join ' ')
    $start.WorkingDirectory = $temporary
    $start.UseShellExecute = $false
    $process = [Diagnostics.Process]::Start($start)
    $process.WaitForExit()
    $process.ExitCode
}

function Get-Download([string] $Title, [string] $Path, [string] $Name, [string] $Hint) {
    Write-Host "Downloading $Title..."
    [IO.File]::WriteAllText([IO.Path]::Combine($temporary, 'curlrc'), ({{curl-settings}}) -join "`n")
    $url = ([Uri] "$root$Path").AbsoluteUri
    switch (Invoke-InTemporary curl.exe '-q', '-fsSkg', '-K', 'curlrc', '--tls-max', '1.2', '-o', $Name, $url) {
        0 { [IO.Path]::Combine($temporary, $Name) }
        22 { throw "The root does not serve $Title. $Hint" }
        23 { throw "Cannot write to $directory. Free some disk space, and run the line again." }
        default { throw "The download of $Title failed. Run the line again." }
    }
}

function Assert-Digest([string] $Title, [string] $File, [string] $Sha256) {
    if ((Get-FileHash -LiteralPath $File).Hash -ne $Sha256) {
        throw "The download of $Title was altered or damaged. Run the line again, or tell the swarm's operator."
    }
}

function Invoke-Python([string] $Program, [string[]] $Words) {
    # In Windows PowerShell, Stop makes a program's standard error fatal if it is redirected.
    $ErrorActionPreference = 'Continue'
    try {
        & $Program @Words
    } catch {
        # This is ERROR_SYSTEM_INTEGRITY_POLICY_VIOLATION.
        if ($_.Exception.GetBaseException().NativeErrorCode -eq 4551) { throw {{app-control-advice}} }
        throw
    }
}

function Install-Python {
    $packed = Get-Download Python "/install/python/$pythonSha256" python.tar.gz "Ask the operator to check its log."
    $archive = [IO.Path]::Combine($temporary, 'python.tar')
    $source = New-Object IO.Compression.GZipStream ([IO.File]::OpenRead($packed)), ([IO.Compression.CompressionMode]::Decompress)
    $target = [IO.File]::Create($archive)
    try {
        $source.CopyTo($target)
    } catch [IO.InvalidDataException] {
        # The digest reports this.
    } finally {
        $source.Dispose()
        $target.Dispose()
    }
    Assert-Digest Python $archive $pythonSha256
    $unpacked = [IO.Directory]::CreateDirectory([IO.Path]::Combine($temporary, 'python'))
    if (Invoke-InTemporary tar.exe '-xf', 'python.tar', '-C', 'python') {
        throw "Cannot unpack Python in $directory. Free some disk space, and run the line again."
    }
    Remove-Item -LiteralPath $python -Recurse -Force -ErrorAction SilentlyContinue
    for ($attempt = 1; ; $attempt++) {
        try { $unpacked.MoveTo($python); break } catch { if ($attempt -eq 10) { throw } }
        Start-Sleep 1  # a virus scanner may have a file open
    }
    [IO.File]::Delete($packed)
    [IO.File]::Delete($archive)
}

Write-Host "This installs a Task swarm worker from $root"
Write-Host "It trusts that root's operator with your account: the software is their copy."
Write-Host 'The worker fetches web pages for their swarm over your connection, and talks to'
Write-Host 'its other workers.'
Write-Host 'Press Ctrl-C to stop. The installation needs no administrator, and goes in:'
Write-Host "  $directory"
if ([IO.Directory]::Exists($temporary)) { throw "Another installation is running. If it was killed, remove $temporary" }
$isInstalled = $false
try {
    $null = [IO.Directory]::CreateDirectory($temporary)
    $wheel = Get-Download 'the worker' '/wheels/{{wheel}}' '{{wheel}}' 'Ask the operator for a new line.'
    Assert-Digest 'the worker' $wheel '{{wheel-sha256}}'
    if (-not [IO.File]::Exists([IO.Path]::Combine($python, 'python.exe'))) { Install-Python }
    $install = 'import sys; sys.path.insert(0, sys.argv[2]); from swarm.installer.install import main; main()'
    Invoke-Python ([IO.Path]::Combine($python, 'python.exe')) '-I', '-X', 'utf8', '-c', $install, $directory, $wheel
    if ($LASTEXITCODE) { throw 'The installation failed.' }
    $isInstalled = $true
} finally {
    $hasWorker = [IO.File]::Exists([IO.Path]::Combine($directory, 'swarm-worker.cmd'))
    $leftover = if ($hasWorker) { $temporary } else { $directory }
    Remove-Item -LiteralPath $leftover -Recurse -Force -ErrorAction SilentlyContinue
    if (-not $hasWorker) {
        Write-Host 'Nothing was installed.'
    } elseif (-not $isInstalled) {
        Write-Host 'The installed worker is unchanged.'
    }
}
# Not swarm-worker.cmd: cmd.exe would interpret the arguments again.
$start = '-P', '-m', 'swarm.cli.worker.installed', 'after-install'
Invoke-Python ([IO.Path]::Combine($directory, 'Scripts', 'python.exe')) ($start + $options)
