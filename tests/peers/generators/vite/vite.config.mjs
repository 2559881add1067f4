export default { build: { assetsInlineLimit: 0, rolldownOptions: { input: ['index.html', 'about.html', 'widget/index.html'] } } }
