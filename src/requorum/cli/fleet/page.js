const banner = document.getElementById("stale");
function showAge() {
  const minutes = Math.floor((Date.now() - Date.parse(banner.dataset.at)) / 60000);
  const age = minutes < 120 ? `${minutes} minutes` : `${Math.floor(minutes / 60)} hours`;
  banner.textContent = `This page is ${age} old. The clusters' states and all ages may have changed since.`;
  banner.hidden = minutes < Number(banner.dataset.minutes);
}
showAge();
setInterval(showAge, 30000);
